"""Commands that redis-py may send again, and that take effect once.

    client = redis.Redis(port=7002, retry=Retry(ConstantBackoff(0.1), 30), retry_on_error=[redis.ConnectionError])
    sold = once(client, "INCR", "sold")
"""

import uuid


def once(client, *command, seconds=600):
    """Returns the reply as the server sends it. Retries must end within the given seconds."""
    # redis-py retries inside execute_command, so each attempt has the same ID.
    return client.execute_command("ONCE", uuid.uuid4().hex, seconds, *command)
