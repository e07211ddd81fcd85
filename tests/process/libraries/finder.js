// Writes steadily through ioredis or node-redis. finder_test.go describes the arguments and the output.

import { numbers, server, sleep, url } from "./servers.js";

const [mode, ...keys] = process.argv.slice(2);
const all = numbers(process.env.REDIS.split(",").length);
const ignore = () => {}; // an error event without a listener ends the program

// All options but these are the defaults:
//   failoverDetector     ioredis listens to +switch-master
//   disconnectTimeout    otherwise ioredis then waits two seconds for the lost machine to close the connection
//   disableOfflineQueue  otherwise node-redis keeps a command for the dead node until it times out, after five seconds
const clients = {
  "ioredis-cluster": async () => new (await import("ioredis")).Cluster(all.map(server)).on("error", ignore),
  "ioredis-sentinel": async () => new (await import("ioredis")).Redis({ sentinels: all.map(server), name: "mymaster", failoverDetector: true, disconnectTimeout: 100 }).on("error", ignore),
  "node-redis-cluster": async () => (await import("redis")).createCluster({ rootNodes: all.map((i) => ({ url: url(i) })), defaults: { disableOfflineQueue: true } }).on("error", ignore).connect(),
  "node-redis-sentinel": async () => (await import("redis")).createSentinel({ sentinelRootNodes: all.map(server), name: "mymaster" }).on("error", ignore).connect(),
};

const client = await clients[mode]();
for (;;) {
  for (const key of keys) {
    try {
      await client.set(key, mode);
      console.log("ok", key);
    } catch (error) {
      console.log("failed", error.message);
    }
    await sleep(10);
  }
}
