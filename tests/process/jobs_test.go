//go:build process && long

package process

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	jobCount  = flag.Int("jobs", 0, "run TestJobs with so many jobs for each library")
	jobBatch  = flag.Int("job-batch", 1, "how many jobs TestJobs pushes with one request")
	killEvery = flag.Duration("kill-every", 10*time.Second, "how often TestJobs kills a node; 0 means never")
	moveEvery = flag.Duration("move-every", time.Second, "how often TestJobs moves a shard; 0 means never")
)

const (
	// jobBacklog is how many jobs the test keeps waiting in the queue. It keeps at least two batches (-job-batch).
	jobBacklog = 200
	// batchWaitMax limits the duration of a command that pushes a batch. Celery sends one command per job.
	batchWaitMax = 10 * time.Second
	// jobKillsMin is the minimum number of kills, however few jobs there are.
	jobKillsMin = 3
)

// jobQueue is a job queue library, with a program that pushes and runs jobs.
type jobQueue struct {
	library
	// keys lists the keys that all jobs use. The test moves their shards.
	keys []string
	// unackedConsumers is the number of clients that take jobs without acknowledging them. If such a client loses a
	// reply, the job is lost.
	unackedConsumers int
	// idleTimeout is how long the test waits for another job to finish before it gives up.
	idleTimeout time.Duration
}

var jobQueues = []jobQueue{
	// BullMQ takes a minute to notice a stalled job.
	{
		library:     javaScript("BullMQ", "jobs_bullmq.js", "bullmq"),
		keys:        []string{"bull:jobs:wait", "bull:jobs:active", "bull:jobs:events", "bull:jobs:id", "bull:jobs:meta", "bull:jobs:marker"},
		idleTimeout: 70 * time.Second,
	},
	{
		library:          debian("Sidekiq", "ruby-sidekiq", []string{"ruby", "-e", "require 'sidekiq'"}, "ruby", "jobs_sidekiq.rb"),
		keys:             []string{"queue:default", "queues"},
		unackedConsumers: 4,
		idleTimeout:      15 * time.Second,
	},
	// Laravel retries a job after a minute.
	{
		library: debian("Laravel", "php-illuminate-queue php-illuminate-redis php-redis",
			[]string{"php", "-r", "require 'Illuminate/Queue/autoload.php';"}, "php", "jobs_laravel.php"),
		keys:        []string{"queues:default", "queues:default:reserved", "queues:default:notify"},
		idleTimeout: 75 * time.Second,
	},
	{
		library:          python("Celery", "jobs_celery.py", "python3-celery python3-redis", "celery, redis"),
		keys:             []string{"celery", "unacked", "unacked_index", "_kombu.binding.celery"},
		unackedConsumers: 1,
		idleTimeout:      15 * time.Second,
	},
}

// TestJobs (make run NAME=jobs) pushes and runs jobs on three nodes behind a load balancer. Meanwhile the busiest node is
// repeatedly killed with -9, and shards move. No job may be lost or run twice, unless the library causes that. No
// client may wait longer than a second, or than batchWaitMax if it pushes batches.
func TestJobs(t *testing.T) {
	if *jobCount == 0 {
		t.Skip("SKIPPED: make run NAME=jobs runs it")
	}
	for _, q := range jobQueues {
		t.Run(q.name, func(t *testing.T) {
			q.skipIfMissing(t)
			c := processes.Bootstrap(t, 3, cluster.Shape{})
			b := startBalancer(t, c)
			r := jobRun{t: t, balancer: b, jobs: make(map[string]*job)}
			var disturbing sync.WaitGroup
			ctx, stop := context.WithCancel(t.Context())
			if *killEvery > 0 {
				disturbing.Go(func() { r.killPeriodically(ctx, c) })
			}
			if *moveEvery > 0 {
				key := func(i int) string { return q.keys[i%len(q.keys)] }
				disturbing.Go(func() { moveRandomly(ctx, c, *moveEvery, 1024 /* shards */, key) })
			}
			r.run(q, stop)
			disturbing.Wait()
			r.check(q)
			if moves := finishMoves(t, c); moves == 0 && *moveEvery > 0 {
				t.Error("no shard has moved")
			}
		})
	}
}

// jobRun tracks the jobs of one library.
type jobRun struct {
	t        *testing.T
	balancer *balancer
	kills    atomic.Int64

	began time.Time
	jobs  map[string]*job
	// pushCount counts the acknowledged pushes, failedPushes the others, and doneCount the jobs that have run at least once.
	pushCount    int
	failedPushes int
	doneCount    int
	longestPush  time.Duration
}

type job struct {
	// pushedAfter is the time from the start of the run to the acknowledgement of the push, or 0 if there was none.
	pushedAfter time.Duration
	// runs counts how often the job has run.
	runs int
}

func (r *jobRun) killPeriodically(ctx context.Context, c *processes.Cluster) {
	for lastKillAt := time.Now(); pause(ctx, time.Until(lastKillAt.Add(*killEvery))); {
		lastKillAt = time.Now()
		killAndRestart(ctx, c)
		r.kills.Add(1)
	}
}

// run runs the library's program until it has reported no job for q.idleTimeout. It calls onAllPushed, possibly
// several times, once all jobs have been pushed.
func (r *jobRun) run(q jobQueue, onAllPushed func()) {
	defer onAllPushed()
	program := programCommand(r.t.Context(), q.program, []string{r.balancer.addr})
	program.Stderr = r.t.Output()
	in, inErr := program.StdinPipe()
	out, outErr := program.StdoutPipe()
	if err := errors.Join(inErr, outErr, program.Start()); err != nil {
		r.t.Fatal(err)
	}
	lines := make(chan string)
	go func() {
		defer close(lines)
		for scanner := bufio.NewScanner(out); scanner.Scan(); {
			lines <- scanner.Text()
		}
	}()
	r.began = time.Now()
	progress, idleTimer := time.Tick(10*time.Second), time.NewTimer(q.idleTimeout)
	for isOpen := true; isOpen; {
		r.feed(in, q.unackedConsumers)
		if r.hasPushedEnough() {
			onAllPushed()
		}
		select {
		case line, ok := <-lines:
			isOpen = ok
			if r.record(line) {
				idleTimer.Reset(q.idleTimeout)
			}
		case <-progress:
			r.t.Logf("%3.0f s: %d jobs pushed, %d done", time.Since(r.began).Seconds(), r.pushCount, r.doneCount)
		case <-idleTimer.C:
			in.Close() // ends the program
		}
	}
	if err := program.Wait(); err != nil {
		r.t.Errorf("the program of %s: %v", q.name, err)
	}
}

func (r *jobRun) hasPushedEnough() bool {
	return r.pushCount >= *jobCount && (*killEvery == 0 || r.kills.Load() >= jobKillsMin)
}

// feed tells the program to push more jobs if the queue is running low.
func (r *jobRun) feed(program io.Writer, unackedConsumers int) {
	lostMax := unackedConsumers * int(r.kills.Load()) // so many unfinished jobs may be lost, and not in the queue
	for !r.hasPushedEnough() && len(r.jobs)-r.doneCount-r.failedPushes < max(jobBacklog, 2**jobBatch)+lostMax {
		var batch []string
		for range *jobBatch {
			name := fmt.Sprintf("job-%d.", len(r.jobs)+1)
			r.jobs[name] = &job{}
			batch = append(batch, name)
		}
		fmt.Fprintln(program, strings.Join(batch, " "))
	}
}

// record handles a line of the program's output, such as "pushed job-7. 12", in which the number is a duration in
// milliseconds. It returns false if the line is not about a job.
func (r *jobRun) record(line string) bool {
	var event, name string
	var milliseconds int
	fmt.Sscan(line, &event, &name, &milliseconds)
	j := r.jobs[name]
	if j == nil {
		r.t.Log(line)
		return false
	}
	switch event {
	case "pushed":
		r.pushCount++
		j.pushedAfter = time.Since(r.began)
	case "failed":
		r.failedPushes++
		r.t.Log(line)
	case "done":
		j.runs++
		if j.runs == 1 {
			r.doneCount++
		}
	}
	r.longestPush = max(r.longestPush, time.Duration(milliseconds)*time.Millisecond)
	return true
}

func (r *jobRun) check(q jobQueue) {
	lostJobs, repeatedJobs, resentJobs := 0, 0, 0
	for name, j := range r.jobs {
		switch {
		case j.pushedAfter > 0 && j.runs == 0:
			lostJobs++
			r.t.Logf("%s was pushed after %v, and is lost", name, j.pushedAfter)
		case j.runs > 1 && r.balancer.wasResent(name):
			resentJobs++
		case j.runs > 1:
			repeatedJobs++
			r.t.Logf("%s was pushed after %v, and done %d times", name, j.pushedAfter, j.runs)
		}
	}
	kills := int(r.kills.Load())
	r.t.Logf("%d jobs pushed in %v, %d pushes failed; %d jobs lost, %d done twice, %d more because the client sent them again",
		r.pushCount, time.Since(r.began).Round(time.Second), r.failedPushes, lostJobs, repeatedJobs, resentJobs)
	r.t.Logf("%d kills; the longest push took %v, the longest command %v", kills, r.longestPush, r.balancer.longestWait)
	for _, slowCommand := range r.balancer.slowCommands {
		r.t.Log(slowCommand)
	}
	if !r.hasPushedEnough() {
		r.t.Errorf("only %d of %d jobs were pushed, with %d kills", r.pushCount, *jobCount, kills)
	}
	if lostJobs > q.unackedConsumers*kills {
		r.t.Errorf("%d acknowledged jobs are lost, want at most %d for each kill", lostJobs, q.unackedConsumers)
	}
	if repeatedJobs > 0 {
		r.t.Errorf("%d jobs were done twice, although the client pushed them once", repeatedJobs)
	}
	longest, waitMax := max(r.longestPush, r.balancer.longestWait), jobWaitMax
	if *jobBatch > 1 {
		longest, waitMax = r.balancer.longestWait, batchWaitMax
	}
	if longest > waitMax {
		r.t.Errorf("a client waited %v, want at most %v", longest, waitMax)
	}
}
