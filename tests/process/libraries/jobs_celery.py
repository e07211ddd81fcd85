"""Pushes the jobs that are named on stdin to Celery and does them, until stdin ends. TestJobs runs it.

The names on a line are pushed as a group. Arguments are passed to the worker.
"""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from celery import Celery, group

app = Celery("jobs_celery", broker=f"redis://{os.environ['REDIS']}/0")
app.conf.task_ignore_result = True


def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\n").encode())  # Celery redirects print


@app.task(name="job")
def job(name):
    say("done", name)


def push(line):
    names = line.split()
    began = time.monotonic()
    try:
        if len(names) == 1:
            job.apply_async((names[0],), task_id=names[0])
        else:
            group(job.s(name).set(task_id=name) for name in names).apply_async()
        outcome, error = "pushed", ""
    except Exception as e:
        outcome, error = "failed", e
    took = round(1000 * (time.monotonic() - began))
    for name in names:
        say(outcome, name, took, error)


if __name__ == "__main__":
    worker = subprocess.Popen([sys.executable, "-m", "celery", "--quiet", "-A", "jobs_celery", "worker", "--concurrency", "4", *sys.argv[1:]], stdin=subprocess.DEVNULL)
    with ThreadPoolExecutor(4) as pool:
        pool.map(push, sys.stdin)
    worker.terminate()
    try:
        worker.wait(30)
    except subprocess.TimeoutExpired:  # after many reconnects Celery may not notice that it is idle
        worker.kill()
