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

// TestArchive keeps an archive of backups during random faults, and kills it again and again. In the end nothing may be missing: whatever
// moment one goes back to, all writes are there that were acknowledged before it, and none that was sent later.
func TestArchive(t *testing.T) {
	s := chosenSeed()
	r := newRunner(t, clusterOptions{nodes: *nodes}, fmt.Sprintf("make chaos-archive DURATION=%v NODES=%d SEED=%d NETWORK=%s", *duration, *nodes, s, *networkKind))
	r.recovered(time.Now(), "nothing") // which also writes all keys that it uses
	a := newArchive(r)
	w := beginWrites(r)
	defer w.end()
	random, faults := rand.New(rand.NewPCG(s, 2)), newSchedule(s, *nodes)
	rounds, kills := 0, 0
	for end := time.Now().Add(*duration); time.Now().Before(end) && !r.failed(); {
		drawn := faults.next()
		if slices.ContainsFunc(drawn.faults, func(f fault) bool { return f.class == clockFaults }) {
			continue // then a time may stand for several moments: see TestGoingBackToTimesOfWrongClocks
		}
		if random.IntN(2) == 0 {
			a.kill()
			r.note("archive killed", "", "")
			kills++
		}
		if r.round(rounds+1, drawn) {
			rounds++
		}
		a.start()
	}
	w.end()
	if r.failed() {
		return
	}
	a.complete(w.all[len(w.all)-1].ended)
	for range 5 {
		a.check(w, random.IntN(len(w.all)))
	}
	r.verify()
	r.summary(t, fmt.Sprintf("an archive of %d nodes, seed %d: %d rounds, killed %d times, %d writes", *nodes, s, rounds, kills, len(w.all)))
}

// writes are keys that were written one after another.
type writes struct {
	stop    context.CancelFunc
	running sync.WaitGroup
	all     []written // for reading after end
}

type written struct{ began, ended time.Time }

func beginWrites(r *runner) *writes {
	ctx, stop := context.WithCancel(context.Background())
	w := &writes{stop: stop}
	w.running.Go(func() {
		for ctx.Err() == nil {
			one := written{began: time.Now()}
			if probe(r.clients.store, fmt.Sprint("archived-", len(w.all))) != nil {
				return // recovered reports it
			}
			one.ended = time.Now()
			w.all = append(w.all, one)
			sleep(ctx, 20*time.Millisecond)
		}
	})
	return w
}

func (w *writes) end() {
	w.stop()
	w.running.Wait()
}

// archive is a process that runs flotilla backup archive.
type archive struct {
	r       *runner
	place   string
	process *processes.Process // nil: it was killed
}

func newArchive(r *runner) *archive {
	a := &archive{r: r, place: filepath.Join(r.dir, "backups")}
	a.start()
	wait.NoError(r.t, func() error { _, err := a.r.cluster.archived(a.place); return err })
	return a
}

// start starts the archive, unless it runs.
func (a *archive) start() {
	if a.process == nil {
		a.process = a.r.cluster.startArchive(a.place)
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
func (c *faultyCluster) startArchive(place string) *processes.Process {
	return processes.Launch(c.t, c.Binary, "the archive", "backup", "archive", place, "--every", "1s", "--server", strings.Join(c.Servers(), ","))
}

// span is a time that one can go back to.
type span struct{ From, Until time.Time }

// archived returns the spans of the archive at a place. It is an error if there are none.
func (c *faultyCluster) archived(place string) ([]span, error) {
	out, err := c.Try(context.Background(), "backup", "list", place, "-o", "json")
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

// complete waits until the archive has the time until last, ends it, and requires that no time is missing.
func (a *archive) complete(last time.Time) {
	a.r.must(wait.Poll(wait.Deadline, func() error {
		all, err := a.r.cluster.archived(a.place)
		if err == nil && all[len(all)-1].Until.Before(last) {
			err = fmt.Errorf("the archive has nothing after %v", all[len(all)-1].Until)
		}
		return err
	}))
	a.process.Terminate(wait.Deadline)
	if all, err := a.r.cluster.archived(a.place); a.r.must(err) && len(all) > 1 {
		a.r.problem("time is missing between %v", all)
	}
}

// check goes back to the moment at which a write was acknowledged.
func (a *archive) check(w *writes, i int) {
	at := w.all[i].ended
	keys := a.r.cluster.keysAt(a.place, at) - len(a.r.probes) - len(a.r.cluster.Nodes) // without those of recovered
	most := i + 1
	for most < len(w.all) && !w.all[most].began.After(at) {
		most++
	}
	if keys < i+1 || keys > most {
		a.r.problem("at %v there are %d keys, want %d to %d", at, keys, i+1, most)
	}
	a.r.note("went back", "", fmt.Sprintf("to %v: %d keys", at.Format(time.TimeOnly), keys))
}

// keysAt returns how many keys an archive has for a time.
func (c *faultyCluster) keysAt(place string, at time.Time) int {
	c.t.Helper()
	var has struct{ Keys int }
	if err := json.Unmarshal([]byte(c.Must("backup", "verify", place, "--at", at.UTC().Format(time.RFC3339Nano), "-o", "json")), &has); err != nil {
		c.t.Fatal(err)
	}
	return has.Keys
}
