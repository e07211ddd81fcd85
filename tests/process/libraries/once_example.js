// Increments a key with examples/once/once.js and prints the replies. Arguments: KEY TIMES.

import Redis from "ioredis";
import { once } from "../../../examples/once/once.js";
import { server } from "./servers.js";

const [key, times] = process.argv.slice(2);
const redis = new Redis(server()).on("error", () => {});
for (let i = 0; i < Number(times); i++) console.log(String(await once(redis, ["INCR", key])));
redis.disconnect();
