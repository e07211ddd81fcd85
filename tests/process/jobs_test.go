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
	jobBacklog = 200 // jobs that wait in the queue, or two batches
	// batchWaitMax is how long a command may take that pushes a batch. Celery sends a command for each job.
	batchWaitMax = 10 * time.Second
	jobKills     = 3 // at least, however few jobs there are
)

// jobQueue is a library with a program that pushes jobs and does them.
type jobQueue struct {
	library
	keys   []string      // that all jobs use. Their shards are moved
	pops   int           // clients that take jobs without acknowledging them. If the reply is lost, so is the job
	settle time.Duration // if no job is done for so long, no more will be
}

var jobQueues = []jobQueue{
	// BullMQ notices after a minute that no worker does a job.
	{javaScript("BullMQ", "jobs_bullmq.js", "bullmq"),
		[]string{"bull:jobs:wait", "bull:jobs:active", "bull:jobs:events", "bull:jobs:id", "bull:jobs:meta", "bull:jobs:marker"}, 0, 70 * time.Second},
	{debian("Sidekiq", "ruby-sidekiq", []string{"ruby", "-e", "require 'sidekiq'"}, "ruby", "jobs_sidekiq.rb"),
		[]string{"queue:default", "queues"}, 4, 15 * time.Second},
	{debian("Laravel", "php-illuminate-queue php-illuminate-redis php-redis", []string{"php", "-r", "require 'Illuminate/Queue/autoload.php';"}, "php", "jobs_laravel.php"),
		[]string{"queues:default", "queues:default:reserved", "queues:default:notify"}, 0, 75 * time.Second}, // does a job again after a minute
	{python("Celery", "jobs_celery.py", "python3-celery python3-redis", "celery, redis"),
		[]string{"celery", "unacked", "unacked_index", "_kombu.binding.celery"}, 1, 15 * time.Second},
}

// TestJobs (make jobs) pushes jobs to three nodes behind a load balancer, and does them. Meanwhile the busiest node is
// killed -9 again and again, and shards move. No job is lost or done twice, unless its library is to blame, and no
// client waits longer than a second.
func TestJobs(t *testing.T) {
	if *jobCount == 0 {
		t.Skip("SKIPPED: make jobs runs it")
	}
	for _, q := range jobQueues {
		t.Run(q.name, func(t *testing.T) {
			q.needed(t)
			c := processes.Found(t, 3, cluster.Shape{})
			b := startBalancer(t, c)
			r := jobRun{t: t, balancer: b, jobs: make(map[string]*job)}
			var disturbing sync.WaitGroup
			ctx, stop := context.WithCancel(t.Context())
			if *killEvery > 0 {
				disturbing.Go(func() { r.kill(ctx, c) })
			}
			if *moveEvery > 0 {
				key := func(i int) string { return q.keys[i%len(q.keys)] }
				disturbing.Go(func() { moveAbout(ctx, c, *moveEvery, 1024, key) })
			}
			r.run(q, stop)
			disturbing.Wait()
			r.judge(q)
			if moves := finishMoves(c); moves == 0 && *moveEvery > 0 {
				t.Error("no shard has moved")
			}
		})
	}
}

// jobRun is what happens to the jobs of one library.
type jobRun struct {
	t        *testing.T
	balancer *balancer
	kills    atomic.Int64

	began   time.Time
	jobs    map[string]*job
	pushed  int // acknowledged
	failed  int // without an acknowledgement
	done    int
	longest time.Duration // to push a job
}

type job struct {
	pushed time.Duration // when, since the beginning; 0 means that no push was acknowledged
	done   int           // how often
}

func (r *jobRun) kill(ctx context.Context, c *processes.Cluster) {
	for last := time.Now(); pause(ctx, time.Until(last.Add(*killEvery))); {
		last = time.Now()
		killAndRestart(ctx, c)
		r.kills.Add(1)
	}
}

// run lets the library's program do the jobs. It calls pushed when all are pushed.
func (r *jobRun) run(q jobQueue, pushed func()) {
	defer pushed()
	program := command(r.t.Context(), q.program, []string{r.balancer.addr})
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
	progress, settled := time.Tick(10*time.Second), time.NewTimer(q.settle)
	for open := true; open; {
		r.feed(in, q.pops)
		if r.enough() {
			pushed()
		}
		select {
		case line, more := <-lines:
			if open = more; r.note(line) {
				settled.Reset(q.settle)
			}
		case <-progress:
			r.t.Logf("%3.0f s: %d jobs pushed, %d done", time.Since(r.began).Seconds(), r.pushed, r.done)
		case <-settled.C:
			in.Close() // ends the program
		}
	}
	if err := program.Wait(); err != nil {
		r.t.Errorf("the program of %s: %v", q.name, err)
	}
}

func (r *jobRun) enough() bool {
	return r.pushed >= *jobCount && (*killEvery == 0 || r.kills.Load() >= jobKills)
}

// feed tells the program to push further jobs, if too few wait in the queue.
func (r *jobRun) feed(program io.Writer, pops int) {
	lost := pops * int(r.kills.Load()) // at most
	for !r.enough() && len(r.jobs)-r.done-r.failed < max(jobBacklog, 2**jobBatch)+lost {
		var batch []string
		for range *jobBatch {
			name := fmt.Sprintf("job-%d.", len(r.jobs)+1)
			r.jobs[name] = &job{}
			batch = append(batch, name)
		}
		fmt.Fprintln(program, strings.Join(batch, " "))
	}
}

// note reads a line that the program has printed, such as "pushed job-7. 12", with the milliseconds that it took. It
// returns false if the line is not about a job.
func (r *jobRun) note(line string) bool {
	var what, name string
	var milliseconds int
	fmt.Sscan(line, &what, &name, &milliseconds)
	j := r.jobs[name]
	if j == nil {
		r.t.Log(line)
		return false
	}
	switch what {
	case "pushed":
		r.pushed++
		j.pushed = time.Since(r.began)
	case "failed":
		r.failed++
		r.t.Log(line)
	case "done":
		if j.done++; j.done == 1 {
			r.done++
		}
	}
	r.longest = max(r.longest, time.Duration(milliseconds)*time.Millisecond)
	return true
}

func (r *jobRun) judge(q jobQueue) {
	lost, twice, again := 0, 0, 0
	for name, j := range r.jobs {
		switch {
		case j.pushed > 0 && j.done == 0:
			lost++
			r.t.Logf("%s was pushed after %v, and is lost", name, j.pushed)
		case j.done > 1 && r.balancer.sentAgain(name):
			again++
		case j.done > 1:
			twice++
			r.t.Logf("%s was pushed after %v, and done %d times", name, j.pushed, j.done)
		}
	}
	kills := int(r.kills.Load())
	r.t.Logf("%d jobs pushed in %v, %d pushes failed; %d jobs lost, %d done twice, %d more because the client sent them again",
		r.pushed, time.Since(r.began).Round(time.Second), r.failed, lost, twice, again)
	r.t.Logf("%d kills; the longest push took %v, the longest command %v", kills, r.longest, r.balancer.longest)
	for _, slow := range r.balancer.slow {
		r.t.Log(slow)
	}
	if !r.enough() {
		r.t.Errorf("only %d of %d jobs were pushed, with %d kills", r.pushed, *jobCount, kills)
	}
	if lost > q.pops*kills {
		r.t.Errorf("%d acknowledged jobs are lost, want at most %d for each kill", lost, q.pops)
	}
	if twice > 0 {
		r.t.Errorf("%d jobs were done twice, although the client pushed them once", twice)
	}
	longest, most := max(r.longest, r.balancer.longest), jobWaitMax
	if *jobBatch > 1 {
		longest, most = r.balancer.longest, batchWaitMax
	}
	if longest > most {
		r.t.Errorf("a client waited %v, want at most %v", longest, most)
	}
}
