"""Sends requests from Python that are as large as those of busy programs.

Run it with REDIS=HOST:PORT[,HOST:PORT...] [SCALE=10] python3 large.py
"""

import os
import time
from contextlib import contextmanager

import django
from django.conf import settings
from redis import Redis
from rq import Queue

SERVER = os.environ["REDIS"].split(",")[0]
SCALE = int(os.environ.get("SCALE", "1"))
MB = 1_000_000
MOST = 60 * MB  # a request has up to 80 MiB, with what surrounds the values

settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://{SERVER}/0"}})
django.setup()

from django.core.cache import cache  # noqa: E402, it needs the settings


@contextmanager
def timed(what):
    began = time.monotonic()
    yield
    print(f"{time.monotonic() - began:8.2f} s  {what}", flush=True)


host, port = SERVER.split(":")
redis = Redis(host, int(port))
redis.flushall()

count = 20_000 * SCALE
with timed(f"redis-py: MULTI with {count} SET"):
    pipeline = redis.pipeline()
    for i in range(count):
        pipeline.set(f"row:{i}", i)
    assert pipeline.execute() == [True] * count
assert redis.get(f"row:{count - 1}") == b"%d" % (count - 1)

size = min(10 * MB * SCALE, MOST)
pages = {f"page:{i}": os.urandom(5000).hex() for i in range(size // 10_000)}
with timed(f"django-redis: set_many with {size // MB} MB"):
    cache.set_many(pages)
assert cache.get_many(pages) == pages

queue, count = Queue(connection=redis), 5_000 * SCALE
jobs = [Queue.prepare_data("rq_jobs.count", ("to be or not to be",)) for _ in range(count)]
with timed(f"RQ: enqueue_many with {count} jobs"):
    queue.enqueue_many(jobs)
assert queue.count == count
with timed(f"RQ: empty() with {count} jobs"):
    queue.empty()
assert queue.count == 0 and not list(redis.scan_iter("rq:job:*"))

removed = 100_000 * SCALE
count = 900_000 + removed
with timed(f"redis-py: fill a sorted set with {count} members"):
    for first in range(0, count, 100_000):
        redis.zadd("seen", {f"member:{i}": i for i in range(first, first + 100_000)})
with timed(f"redis-py: ZREMRANGEBYSCORE of {removed} members"):
    assert redis.zremrangebyscore("seen", 0, removed - 1) == removed
assert redis.zcard("seen") == 900_000

size = min(12 * MB * SCALE, MOST)
for _ in range(0, size, MB):
    redis.rpush("list", *["x" * 1000] * 1000)
with timed(f"redis-py: RENAME of a list with {size // MB} MB"):
    redis.rename("list", "renamed")
assert redis.llen("renamed") == size // 1000 and not redis.exists("list")

bit = 40_000_000 * SCALE
with timed(f"redis-py: SETBIT at {bit}"):
    redis.setbit("users", bit, 1)
assert redis.bitcount("users") == 1 and redis.strlen("users") == bit // 8 + 1
with timed("redis-py: FLUSHALL"):
    redis.flushall()
