"""Django: sessions of visitors, which its middleware keeps in the cache."""

import django
from app import URL, same
from django.conf import settings
from django.http import HttpResponse
from django.urls import path


def count_visits(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(str(request.session["visits"]))


def log_out(request):
    request.session.flush()
    return HttpResponse()


urlpatterns = [path("", count_visits), path("out", log_out)]


def main():
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL}},
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        ROOT_URLCONF=__name__,
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
    )
    django.setup()
    from django.test import Client

    visitor = Client()
    same([visitor.get("/").content for _ in range(3)], [b"1", b"2", b"3"], "visits")
    same(Client().get("/").content, b"1", "another visitor")
    visitor.get("/out")
    same(visitor.get("/").content, b"1", "after the end of the session")
