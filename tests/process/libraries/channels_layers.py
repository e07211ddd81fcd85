"""Sends messages between Django Channels consumers, with both Redis layers.

Run it with REDIS=HOST:PORT[,HOST:PORT...] python3 channels_layers.py
"""

import asyncio
import os

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer

SERVERS = os.environ["REDIS"].split(",")


async def chat(layer_class):
    here = layer_class(hosts=[f"redis://{SERVERS[0]}"])
    there = layer_class(hosts=[f"redis://{SERVERS[-1]}"])
    await here.flush()
    near, far = await here.new_channel(), await there.new_channel()

    async def receive(layer, channel):
        return (await asyncio.wait_for(layer.receive(channel), 20))["text"]

    if layer_class is RedisChannelLayer:
        await here.send(far, {"type": "chat", "text": "hello"})
        assert await receive(there, far) == "hello"
    await here.group_add("room", near)
    await there.group_add("room", far)
    await asyncio.sleep(1)  # the layer on top of SUBSCRIBE does not wait until the server has subscribed it
    for i in range(20):
        await here.group_send("room", {"type": "chat", "text": f"message {i}"})
        assert await receive(here, near) == await receive(there, far) == f"message {i}"
    await here.group_discard("room", near)
    await there.group_send("room", {"type": "chat", "text": "one has left"})
    assert await receive(there, far) == "one has left"
    for layer, channel in ((here, near), (there, far)):
        try:
            await asyncio.wait_for(layer.receive(channel), 1)
            raise SystemExit(f"{layer_class.__name__}: a message too many")
        except asyncio.TimeoutError:
            pass
        # flush cancels the layer's reader and waits for it. redis-py loses a cancellation that coincides with
        # the timeout of a read. Then this timeout cancels the reader again, and flush goes on.
        await asyncio.wait_for(layer.flush(), 10)


for layer_class in (RedisChannelLayer, RedisPubSubChannelLayer):
    asyncio.run(chat(layer_class))
print("ok")
