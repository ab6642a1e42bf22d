"""redis-py."""

from app import KEY, SENTINELS, TIMEOUTS, keep_writing
from redis.sentinel import Sentinel


def main():
    # By default, it tries a silent Sentinel again and again before it asks the next one.
    sentinel = Sentinel(SENTINELS, sentinel_kwargs=TIMEOUTS | {"retry": None}, **TIMEOUTS)
    master = sentinel.master_for("mymaster")
    keep_writing(lambda number: master.rpush(KEY, number))
