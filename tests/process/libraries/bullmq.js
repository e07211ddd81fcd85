// Uses BullMQ as its users do.
//
// Run it with REDIS=HOST:PORT[,HOST:PORT...] node bullmq.js

import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import { FlowProducer, Queue, QueueEvents, UnrecoverableError, Worker } from "bullmq";
import { Redis } from "ioredis";
import { numbers, server, sleep, until } from "./servers.js";

const open = [];

// start makes a Queue, Worker, QueueEvents or FlowProducer that is closed after the test.
function start(Class, number, ...args) {
  const options = typeof args.at(-1) === "object" ? args.pop() : {};
  const made = new Class(...args, { connection: server(number), ...options });
  made.on("error", (error) => console.log(Class.name, error));
  open.unshift(made);
  return made;
}

beforeEach(async () => {
  const redis = new Redis(server());
  await redis.flushall();
  await redis.quit();
});
afterEach(() => Promise.all(open.splice(0).map((made) => made.close())));

test("jobs, results and events", async () => {
  const queue = start(Queue, 0, "mails");
  const events = start(QueueEvents, 1, "mails");
  await events.waitUntilReady();
  start(Worker, 2, "mails", async (job) => {
    await job.updateProgress(50);
    await job.log("sent");
    return `to ${job.data.to}`;
  });
  const progress = new Promise((resolve) => events.once("progress", resolve));
  const job = await queue.add("welcome", { to: "Ada" });
  assert.equal(await job.waitUntilFinished(events, 30000), "to Ada");
  assert.equal((await progress).data, 50);
  assert.deepEqual((await queue.getJobLogs(job.id)).logs, ["sent"]);
  assert.equal(await job.getState(), "completed");
});

test("4 workers at once", async () => {
  const queue = start(Queue, 0, "images");
  const done = [];
  for (const worker of numbers(4)) {
    start(Worker, worker, "images", async (job) => done.push(job.data.image), { concurrency: 5 });
  }
  await queue.addBulk(numbers(100).map((image) => ({ name: "resize", data: { image } })));
  await until(async () => (await queue.getCompletedCount()) === 100);
  assert.deepEqual(done.sort((a, b) => a - b), numbers(100));
  assert.deepEqual(await queue.getJobCounts("wait", "active", "failed", "completed"), { wait: 0, active: 0, failed: 0, completed: 100 });
});

test("queues of many jobs", async () => {
  const queue = start(Queue, 0, "leftovers");
  const fill = () => queue.addBulk(numbers(1500).map((n) => ({ name: "old", data: { n } })));
  await fill();
  await queue.drain();
  assert.equal(await queue.getWaitingCount(), 0);
  await fill();
  assert.equal((await queue.clean(0, 2000, "wait")).length, 1500);
  await fill();
  await queue.obliterate();
  const redis = new Redis(server());
  assert.deepEqual(await redis.keys("bull:leftovers:*"), []);
  await redis.quit();
});

test("delays", async () => {
  const queue = start(Queue, 0, "reminders");
  const began = Date.now();
  const done = [];
  start(Worker, 1, "reminders", async (job) => done.push([job.name, Date.now() - began]));
  await queue.add("later", {}, { delay: 1500 });
  await queue.add("soon", {}, { delay: 500 });
  await queue.add("now", {});
  await until(() => done.length === 3);
  assert.deepEqual(done.map(([name]) => name), ["now", "soon", "later"]);
  assert.ok(done[1][1] >= 500 && done[2][1] >= 1500, String(done));
});

test("retries", async () => {
  const queue = start(Queue, 0, "payments");
  const worker = start(Worker, 1, "payments", async (job) => {
    if (job.name === "hopeless") throw new UnrecoverableError("no such account");
    if (job.attemptsMade < 2) throw new Error("busy");
    return "paid";
  });
  const failures = [];
  worker.on("failed", (job, error) => failures.push(`${job.name}: ${error.message}`));
  const retry = { attempts: 3, backoff: { type: "exponential", delay: 50 } };
  const good = await queue.add("good", {}, retry);
  await until(() => good.isCompleted());
  const hopeless = await queue.add("hopeless", {}, retry);
  await until(() => hopeless.isFailed());
  // The worker emits the event only after it has stored the job's state.
  await until(() => failures.length >= 3);
  assert.deepEqual(failures, ["good: busy", "good: busy", "hopeless: no such account"]);
  assert.equal((await queue.getJob(good.id)).returnvalue, "paid");
  assert.equal((await queue.getFailed())[0].failedReason, "no such account");
});

test("priorities", async () => {
  const queue = start(Queue, 0, "patients");
  await queue.add("cold", {}, { priority: 10 });
  await queue.add("broken arm", {}, { priority: 5 });
  await queue.add("heart", {}, { priority: 1 });
  await queue.add("flu", {}, { priority: 10 });
  const seen = [];
  start(Worker, 1, "patients", async (job) => seen.push(job.name));
  await until(() => seen.length === 4);
  assert.deepEqual(seen, ["heart", "broken arm", "cold", "flu"]);
});

test("flows", async () => {
  const flows = start(FlowProducer, 0);
  start(Worker, 1, "parts", async (job) => job.data.price);
  start(Worker, 2, "cars", async (job) => Object.values(await job.getChildrenValues()).reduce((sum, price) => sum + price, 0));
  const children = [100, 20, 3].map((price) => ({ name: "part", queueName: "parts", data: { price } }));
  const flow = await flows.add({ name: "car", queueName: "cars", children });
  await until(() => flow.job.isCompleted());
  const cars = start(Queue, 0, "cars");
  assert.equal((await cars.getJob(flow.job.id)).returnvalue, 123);
});

test("schedulers, pausing and cleaning", async () => {
  const queue = start(Queue, 0, "reports");
  let reports = 0;
  start(Worker, 1, "reports", async () => reports++);
  await queue.upsertJobScheduler("often", { every: 300 }, { name: "report" });
  await until(() => reports >= 3);
  assert.equal((await queue.getJobSchedulers()).length, 1);
  assert.ok(await queue.removeJobScheduler("often"));
  await queue.pause();
  await queue.add("report", {});
  await sleep(300);
  assert.ok(await queue.isPaused());
  assert.equal(await queue.count(), 1);
  await queue.resume();
  await until(async () => (await queue.count()) === 0 && (await queue.getActiveCount()) === 0);
  assert.ok((await queue.clean(0, 100, "completed")).length >= 3);
  await queue.obliterate({ force: true });
  assert.equal(await queue.getCompletedCount(), 0);
});

test("a limit of jobs in a time", async () => {
  const queue = start(Queue, 0, "calls");
  const times = [];
  start(Worker, 1, "calls", async () => times.push(Date.now()), { limiter: { max: 2, duration: 500 } });
  await queue.addBulk(numbers(6).map((call) => ({ name: "call", data: { call } })));
  await until(() => times.length === 6);
  assert.ok(times[5] - times[0] >= 900, `${times[5] - times[0]} ms`);
});
