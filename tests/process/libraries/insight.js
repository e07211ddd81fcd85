// Sends what Redis Insight sends when a database is added, through the library that it uses. This is a replay, not Redis Insight.
// The order is that of DatabaseFactory.createDatabaseModel and DatabaseInfoProvider, as of August 2026.

import assert from "node:assert/strict";
import Redis from "ioredis";
import { server } from "./servers.js";

// Insight has ioredis 5, which speaks RESP2.
const redis = new Redis({ ...server(), protocol: 2, db: 0, connectionName: "redisinsight-common-1", autoResendUnfulfilledCommands: false, lazyConnect: true });
await redis.connect();

// Which provider hosts the server?
assert.ok((await redis.call("hello")).includes("server"));
const info = await redis.call("info");

// If either of these succeeded, Insight would ask for a master's name or use a cluster client.
await assert.rejects(redis.call("sentinel", "masters"), { name: "ReplyError" });
await assert.rejects(redis.call("cluster", "info"), { name: "ReplyError" });

// Without MODULE LIST, Insight looks for the commands of the modules that it knows.
const modules = await redis.call("module", "list").catch(async () => (await redis.call("command", "info", "json.get", "ft.info", "ts.info")).filter(Boolean));
assert.deepEqual(modules, []);

for (const field of ["redis_version", "role", "used_memory", "connected_clients", "uptime_in_seconds"]) {
  assert.match(info, new RegExp(`^${field}:\\S`, "m"));
}
assert.ok(Number((await redis.call("config", "get", "databases"))[1]) >= 1);
assert.equal(typeof (await redis.call("dbsize")), "number");
redis.disconnect();
