// Commands that ioredis may send again, and that take effect once.
//
//   const redis = new Redis(7002);
//   const sold = await once(redis, ["INCR", "sold"]);

const { randomUUID } = require("node:crypto");

// once returns the reply as the server sends it. Retries must end within the given seconds.
// After a reconnect, ioredis sends the same arguments again, so each attempt has the same ID.
exports.once = (redis, command, seconds = 600) => redis.call("ONCE", randomUUID(), seconds, ...command);
