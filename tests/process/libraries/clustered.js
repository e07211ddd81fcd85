// Uses clients that add up what the nodes of a Redis Cluster say.
//
// Run it with REDIS=HOST:PORT[,HOST:PORT...] node clustered.js, with finder ports.

import assert from "node:assert/strict";
import { createServer } from "node:http";
import { after, test } from "node:test";
import { createAdapter, createShardedAdapter } from "@socket.io/redis-adapter";
import { Cluster } from "ioredis";
import { createCluster, createSentinel } from "redis";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { numbers, server, until, url } from "./servers.js";

const open = [];
after(async () => {
  for (const close of open.reverse()) await close();
});

async function ioredis() {
  const client = new Cluster([server(0)]);
  await new Promise((resolve) => client.once("ready", resolve));
  open.push(() => client.disconnect());
  return client;
}

async function nodeRedis() {
  const client = await createCluster({ rootNodes: [{ url: url(0) }] }).connect();
  open.push(() => client.close());
  return client;
}

// Socket.IO waits for as many answers as there are subscribers at all nodes together.
for (const [name, connect, adapter] of [
  ["ioredis", ioredis, (pub, sub) => createAdapter(pub, sub, { key: "ioredis" })],
  ["node-redis and shard channels", nodeRedis, createShardedAdapter],
]) {
  test(`Socket.IO with ${name}`, async () => {
    const servers = [];
    for (const _ of numbers(2)) {
      const http = createServer();
      const sockets = new Server(http, { adapter: adapter(await connect(), await connect()) });
      await new Promise((resolve) => http.listen(0, "127.0.0.1", resolve));
      const socket = io(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
      await new Promise((resolve) => socket.once("connect", resolve));
      open.push(() => sockets.close(), () => socket.disconnect());
      servers.push(sockets);
    }
    await until(async () => (await servers[0].fetchSockets()).length === 2);
    assert.equal(await servers[0].of("/").adapter.serverCount(), 2);
  });
}

test("each key is listed and reported once", async () => {
  const client = await ioredis();
  const keys = numbers(30).map((i) => `{clustered${i}}:a`).sort();
  const heard = [];
  for (const node of client.nodes("master")) {
    const subscriber = node.duplicate();
    open.push(() => subscriber.disconnect());
    subscriber.on("message", (_, key) => heard.push(key));
    await node.config("SET", "notify-keyspace-events", "Eg");
    await subscriber.subscribe("__keyevent@0__:del");
  }
  await Promise.all(keys.map((key) => client.set(key, 1)));
  const listed = [];
  for (const node of client.nodes("master")) {
    for (const key of await node.keys("{clustered*")) {
      listed.push(key);
      assert.equal(await node.del(key), 1);
    }
  }
  assert.deepEqual(listed.sort(), keys);
  await until(() => heard.length >= keys.length);
  assert.deepEqual(heard.sort(), keys);
});

// node-redis goes on without its subscription if that is refused.
test("a Sentinel client listens with the rule +sentinel", async (t) => {
  const nodes = (await ioredis()).nodes("master");
  if (!(await nodes[0].info("server")).includes("flotilla_version")) return t.skip("Redis Cluster has no Sentinels");
  await nodes[0].acl("SETUSER", "app", ..."on >secret ~app:* &app:* +@all -@dangerous +sentinel +role".split(" "));
  const login = { username: "app", password: "secret" };
  const logins = { nodeClientOptions: login, sentinelClientOptions: login };
  const client = await createSentinel({ name: "mymaster", sentinelRootNodes: [server(0)], ...logins }).connect();
  open.push(() => client.close());
  assert.equal(await client.set("app:1", "x"), "OK");
  const listens = async (node) => / psub=[1-9].* user=app /.test(await node.client("LIST"));
  await until(async () => (await Promise.all(nodes.map(listens))).includes(true));
});
