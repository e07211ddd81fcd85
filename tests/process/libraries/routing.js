// Increments keys through the Cluster client of ioredis. forwarded_test.go describes the arguments, the input and the output.

import { createInterface } from "node:readline";
import { Cluster } from "ioredis";
import { numbers, server } from "./servers.js";

const enableAutoPipelining = process.argv[2] === "ioredis/pipelines";
const client = new Cluster(numbers(process.env.REDIS.split(",").length).map(server), { enableAutoPipelining });
client.on("error", () => {}); // an error event without a listener ends the program

async function increment(keys) {
  if (enableAutoPipelining) {
    const results = keys.map((key) => client.incr(key));
    await Promise.allSettled(results);
    return Promise.all(results);
  }
  const values = [];
  for (const key of keys) values.push(await client.incr(key));
  return values;
}

for await (const line of createInterface({ input: process.stdin })) {
  try {
    console.log((await increment(line.split(" "))).join(" "));
  } catch (error) {
    console.log("failed", JSON.stringify(error.message));
  }
}
process.exit();
