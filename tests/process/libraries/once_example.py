"""Increments a key with examples/once/once.py and prints the replies. Arguments: KEY TIMES."""

import os
import sys

import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

sys.path.append("../../../examples/once")
from once import once  # noqa: E402, it needs the path

host, port = os.environ["REDIS"].split(":")
client = redis.Redis(host, int(port), retry=Retry(ConstantBackoff(0.1), 30), retry_on_error=[redis.ConnectionError])
for _ in range(int(sys.argv[2])):
    print(once(client, "INCR", sys.argv[1]))
