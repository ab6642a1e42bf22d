"""Flask-Session and cachelib: sessions of visitors, and a cache."""

import redis
from app import HOST, PORT, URL, same, wait_for
from cachelib import RedisCache
from flask import Flask, session
from flask_session import Session


def main():
    cache = RedisCache(host=HOST, port=PORT, key_prefix="c:")
    cache.set("a", {"x": 1}, timeout=1)
    same(cache.get("a"), {"x": 1}, "get")
    same((cache.add("a", 2), cache.inc("n"), cache.dec("n", 3)), (False, 1, -2), "add and inc")
    cache.set_many({"p": 1, "q": 2})
    same(cache.get_many("p", "q", "none"), [1, 2, None], "get_many")
    same((cache.has("p"), cache.delete("p"), cache.has("p")), (True, True, False), "delete")
    wait_for("expiry", lambda: cache.get("a") is None, 5)
    assert cache.clear()

    app = Flask("app")
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(URL))
    Session(app)

    @app.route("/")
    def count():
        session["n"] = session.get("n", 0) + 1
        return str(session["n"])

    @app.route("/out")
    def out():
        session.clear()
        return ""

    c = app.test_client()
    same([c.get("/").text for _ in range(3)], ["1", "2", "3"], "session")
    same(app.test_client().get("/").text, "1", "another visitor")
    same(len(redis.Redis.from_url(URL).keys("session:*")), 2, "stored sessions")
    c.get("/out")
    same(c.get("/").text, "1", "after the end")
