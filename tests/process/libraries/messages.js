// Subscribes once through ioredis or node-redis, and publishes to itself. limitedlibraries_test.go describes the
// arguments and the output.

import { server, sleep, url } from "./servers.js";

const [mode, ...keys] = process.argv.slice(2);
const login = { username: "batch", password: "secret" };
const report = (error) => console.log("failed", error.message);
const hear = (message) => console.log("ok", message);

async function withIORedis(options) {
  const { Redis } = await import("ioredis");
  const [subscriber, publisher] = [0, 1].map(() => new Redis({ ...login, ...options }).on("error", report));
  await subscriber.on("message", (_, message) => hear(message)).subscribe(mode);
  return publisher;
}

async function withNodeRedis(create) {
  const redis = await import("redis");
  const [subscriber, publisher] = await Promise.all([0, 1].map(() => create(redis).on("error", report).connect()));
  await subscriber.subscribe(mode, hear);
  return publisher;
}

const sentinel = { name: "mymaster", sentinelRootNodes: [server()], nodeClientOptions: login, sentinelClientOptions: login };
const clients = {
  ioredis: () => withIORedis({ ...server(), db: 1 }),
  "ioredis-sentinel": () => withIORedis({ name: "mymaster", sentinels: [server()], sentinelUsername: login.username, sentinelPassword: login.password, failoverDetector: true }),
  "node-redis": () => withNodeRedis((redis) => redis.createClient({ url: url(), database: 1, ...login })),
  "node-redis-sentinel": () => withNodeRedis((redis) => redis.createSentinel(sentinel)),
};

const publisher = await clients[mode]();
for (;;) {
  for (const key of keys) {
    await publisher.publish(mode, key).catch(report);
    await sleep(50);
  }
}
