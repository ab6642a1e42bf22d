"""Flask-Limiter: three strategies, headers and windows that end."""

import time

from app import URL, same
from flask import Flask
from flask_limiter import Limiter


def main():
    for strategy in ("moving-window", "fixed-window", "sliding-window-counter"):
        app = Flask(strategy)
        limiter = Limiter(
            lambda: "client",
            app=app,
            storage_uri=URL,
            storage_options={"key_prefix": "{limits}"},
            strategy=strategy,
            headers_enabled=True,
            key_prefix=strategy,
        )

        @app.route("/")
        @limiter.limit("5 per 3 seconds")
        def index():
            return "hello"

        @app.route("/day")
        @limiter.limit("10 per day")
        def day():
            return "hello"

        c = app.test_client()
        while strategy == "fixed-window" and time.time() % 3 > 1:
            time.sleep(0.05)
        codes = [c.get("/").status_code for _ in range(7)]
        same(codes, [200] * 5 + [429] * 2, strategy)
        same(c.get("/day").headers["X-RateLimit-Remaining"], "9", strategy + " headers")
        time.sleep(6.1 if strategy == "sliding-window-counter" else 3.1)
        same(c.get("/").status_code, 200, strategy + " after the window")
        limiter.reset()
        same(c.get("/day").headers["X-RateLimit-Remaining"], "9", strategy + " after a reset")
