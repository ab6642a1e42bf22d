"""arq: retries, delays, unique jobs and cron."""
# Not in a cluster: it uses keys of several slots together

import asyncio
from datetime import timedelta

from app import URL, same
from arq import Retry, create_pool, cron
from arq.connections import RedisSettings
from arq.worker import Worker, func


async def add(ctx, a, b):
    return a + b


async def flaky(ctx):
    if ctx["job_try"] < 3:
        raise Retry(defer=0.1)
    return ctx["job_try"]


async def tick(ctx):
    await ctx["redis"].incr("ticks")


async def main():
    pool = await create_pool(RedisSettings.from_dsn(URL))
    jobs = [await pool.enqueue_job("add", i, 1) for i in range(10)]
    again = await pool.enqueue_job("flaky")
    later = await pool.enqueue_job("add", 5, 5, _defer_by=timedelta(seconds=1))
    first = await pool.enqueue_job("add", 1, 1, _job_id="only")
    same(await pool.enqueue_job("add", 1, 1, _job_id="only"), None, "a second job with the same id")
    same((await later.status()).value, "deferred", "status")
    same(len(await pool.queued_jobs()), 13, "queued")
    at_startup = cron(tick, month=1, day=1, hour=0, minute=0, run_at_startup=True)
    functions = [func(add, keep_result=60), flaky]
    options = {"burst": True, "poll_delay": 0.1, "handle_signals": False}
    worker = Worker(functions, redis_pool=pool, cron_jobs=[at_startup], **options)
    await asyncio.wait_for(worker.async_run(), 60)
    same([await job.result(timeout=5) for job in jobs], list(range(1, 11)), "results")
    same(await again.result(timeout=5), 3, "retry")
    same(await later.result(timeout=5), 10, "deferred")
    same(await first.result(timeout=5), 2, "unique")
    assert int(await pool.get("ticks")) >= 1
