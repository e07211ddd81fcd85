//go:build chaos

package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestArchive runs an archive process during random faults, and kills it repeatedly. The archive must have no gaps. A
// restore to any time must have all writes that were acknowledged before it, and none that were sent after it.
func TestArchive(t *testing.T) {
	seed := chosenSeed()
	r := newRunner(t, clusterOptions{nodes: *nodes}, fmt.Sprintf("make run NAME=chaos-archive ARGS='-duration %v -nodes %d -chaos.seed %d -chaos.network %s'", *duration, *nodes, seed, *networkKind))
	r.waitRecovered(time.Now(), "nothing") // this also creates the probe keys
	a := newArchive(r)
	w := beginWrites(r)
	defer w.stopAndWait()
	random, faults := rand.New(rand.NewPCG(seed, 2)), newSchedule(seed, *nodes)
	rounds, kills := 0, 0
	for end := time.Now().Add(*duration); time.Now().Before(end) && !r.failed(); {
		nextRound := faults.next()
		if slices.ContainsFunc(nextRound.faults, func(f fault) bool { return f.class == clockFaults }) {
			continue // wrong clocks make a time ambiguous; see TestGoingBackToTimesOfWrongClocks
		}
		if random.IntN(2) == 0 {
			a.kill()
			r.logEvent("archive killed", "", "")
			kills++
		}
		if r.round(rounds+1, nextRound) {
			rounds++
		}
		a.start()
	}
	w.stopAndWait()
	if r.failed() {
		return
	}
	a.complete(w.times[len(w.times)-1].ended)
	for range 5 {
		a.check(w, random.IntN(len(w.times)))
	}
	r.verify()
	r.summary(t, fmt.Sprintf("an archive of %d nodes, seed %d: %d rounds, killed %d times, %d writes", *nodes, seed, rounds, kills, len(w.times)))
}

// serialWriter is a client that writes new keys one after another.
type serialWriter struct {
	stop    context.CancelFunc
	running sync.WaitGroup
	// times holds the times of each write. Read it only after stopAndWait.
	times []writeTimes
}

type writeTimes struct{ began, ended time.Time }

func beginWrites(r *runner) *serialWriter {
	ctx, stop := context.WithCancel(context.Background())
	w := &serialWriter{stop: stop}
	w.running.Go(func() {
		for ctx.Err() == nil {
			write := writeTimes{began: time.Now()}
			if probe(r.clients.store, fmt.Sprint("archived-", len(w.times))) != nil {
				return // waitRecovered reports the failure
			}
			write.ended = time.Now()
			w.times = append(w.times, write)
			sleep(ctx, 20*time.Millisecond)
		}
	})
	return w
}

func (w *serialWriter) stopAndWait() {
	w.stop()
	w.running.Wait()
}

// archive is a process that runs flotilla backup archive.
type archive struct {
	r        *runner
	location string
	// process is nil after kill.
	process *processes.Process
}

func newArchive(r *runner) *archive {
	a := &archive{r: r, location: filepath.Join(r.dir, "backups")}
	a.start()
	wait.NoError(r.t, func() error { _, err := a.r.cluster.archived(a.location); return err })
	return a
}

// start starts the archive process, unless it is already running.
func (a *archive) start() {
	if a.process == nil {
		a.process = a.r.cluster.startArchive(a.location)
	}
	select {
	case <-a.process.Exited:
		a.r.problem("the archive has ended by itself: %v", a.process.Cmd.ProcessState)
	default:
	}
}

func (a *archive) kill() {
	a.process.Kill()
	a.process = nil
}

// startArchive starts an archive that saves every second.
func (c *faultyCluster) startArchive(location string) *processes.Process {
	return processes.Launch(c.t, c.Binary, "the archive", "backup", "archive", location, "--every", "1s", "--server", strings.Join(c.Servers(), ","))
}

// span is a range of times to which an archive can restore.
type span struct{ From, Until time.Time }

// archived returns the spans of the archive at a location. It returns an error if there are none.
func (c *faultyCluster) archived(location string) ([]span, error) {
	out, err := c.TryRun(context.Background(), "backup", "list", location, "-o", "json")
	if err != nil {
		return nil, err
	}
	var list struct{ Archived []span }
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		return nil, err
	}
	if len(list.Archived) == 0 {
		return nil, errors.New("there is no archive yet")
	}
	return list.Archived, nil
}

// complete waits until the archive covers the time lastWriteAt. It then stops the archive, and checks that it has no
// gaps.
func (a *archive) complete(lastWriteAt time.Time) {
	a.r.must(wait.Poll(wait.Deadline, func() error {
		spans, err := a.r.cluster.archived(a.location)
		if err == nil && spans[len(spans)-1].Until.Before(lastWriteAt) {
			err = fmt.Errorf("the archive has nothing after %v", spans[len(spans)-1].Until)
		}
		return err
	}))
	a.process.Terminate(wait.Deadline)
	if spans, err := a.r.cluster.archived(a.location); a.r.must(err) && len(spans) > 1 {
		a.r.problem("the archive has gaps between the spans %v", spans)
	}
}

// check checks the archive's keys at the moment when write i was acknowledged.
func (a *archive) check(w *serialWriter, i int) {
	at := w.times[i].ended
	keys := a.r.cluster.keysAt(a.location, at) - len(a.r.probes) - len(a.r.cluster.Nodes) // not counting the probe keys
	wantMax := i + 1
	for wantMax < len(w.times) && !w.times[wantMax].began.After(at) {
		wantMax++
	}
	if keys < i+1 || keys > wantMax {
		a.r.problem("at %v there are %d keys, want %d to %d", at, keys, i+1, wantMax)
	}
	a.r.logEvent("went back", "", fmt.Sprintf("to %v: %d keys", at.Format(time.TimeOnly), keys))
}

// keysAt returns the number of keys that an archive holds for a given time.
func (c *faultyCluster) keysAt(location string, at time.Time) int {
	c.t.Helper()
	var result struct{ Keys int }
	if err := json.Unmarshal([]byte(c.MustRun("backup", "verify", location, "--at", at.UTC().Format(time.RFC3339Nano), "-o", "json")), &result); err != nil {
		c.t.Fatal(err)
	}
	return result.Keys
}
