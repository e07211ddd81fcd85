//go:build chaos

package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// clients are the connections that the load uses: a Go client for all nodes, and
// a Redis client for each node.
type clients struct {
	store *client.Client
	redis []*redis.Client
}

func newClients(c *faultyCluster) *clients {
	cs := &clients{store: c.Client()}
	for i := range c.Nodes {
		cs.redis = append(cs.redis, c.door(i, 16))
	}
	return cs
}

// An epoch is a period of load with its own keys, from its start to its check. It
// is short, so that its history can be checked in reasonable time.
type epoch struct {
	name    string
	clients *clients
	stop    context.CancelFunc
	running sync.WaitGroup
	deafen  context.CancelFunc // stops the follower
	hearing sync.WaitGroup

	history  *history.History // set when the load has stopped
	counters []*counter
	lists    []*list // the first one appends to strings, the second one to lists of Redis
	bank     *bank
	ledger   *ledger
	follower *follower // watches the counters
}

// Shape of an epoch.
const (
	registers       = 6
	registerClients = 6
	epochMax        = 10 * time.Minute // limit for the load, which is normally stopped earlier
	searchMax       = 2 * time.Minute
)

// beginEpoch starts a new load.
func beginEpoch(cs *clients, name string, seed uint64) *epoch {
	ctx, stop := context.WithCancel(context.Background())
	watching, deafen := context.WithCancel(context.Background())
	e := &epoch{name: name, clients: cs, stop: stop, deafen: deafen, bank: &bank{prefix: name + "-bank"}, ledger: newLedger(name), follower: newFollower(name + "-counter-")}
	e.hearing.Go(func() { e.follower.work(watching, cs.store) })
	doors := anyDoor{cs.store}
	writers := []writer{goWriter{cs.store}}
	tellers := []teller{goTeller{cs.store}}
	for _, r := range cs.redis {
		doors = append(doors, redisStore{r})
		writers = append(writers, redisWriter{r})
		tellers = append(tellers, redisTeller{r})
	}
	for i, by := range tellers {
		e.running.Go(func() {
			e.ledger.open(ctx, cs.store)
			e.ledger.work(ctx, by, i)
		})
	}
	for _, by := range tellers[:2] {
		e.running.Go(func() {
			e.ledger.open(ctx, cs.store)
			e.ledger.audit(ctx, by)
		})
	}
	plan := history.Plan{
		Clients: registerClients, Keys: registers, Duration: epochMax, OpTimeout: opTimeout, Pause: think,
		Prefix: name + "-register-", Reads: []client.ReadOption{client.Follower(), client.Lease()}, Seed: seed,
	}
	e.running.Go(func() { e.history = history.Record(ctx, doors, plan) })
	for i := range 2 {
		c := &counter{key: fmt.Sprintf("%s-counter-%d", name, i), heard: make(map[int64]bool)}
		l := &list{prefix: fmt.Sprintf("%s-list-%d-", name, i), tokens: make(map[token]effect)}
		e.counters, e.lists = append(e.counters, c), append(e.lists, l)
		for j, w := range []writer{writers[0], writers[1+i%len(cs.redis)], writers[1+(i+1)%len(cs.redis)]} {
			e.running.Go(func() { c.work(ctx, w) })
			appender := w
			if i == 1 {
				appender = pusher(w)
			}
			e.running.Go(func() { l.work(ctx, appender, j) })
		}
		e.running.Go(func() { e.bank.work(ctx, cs.store, i) })
	}
	return e
}

// enough returns an error until the load has done so much that its check proves something.
func (e *epoch) enough() error {
	increments := int64(0)
	for _, c := range e.counters {
		c.mu.Lock()
		increments += c.done.ok
		c.mu.Unlock()
	}
	e.ledger.mu.Lock()
	defer e.ledger.mu.Unlock()
	if len(e.ledger.problems) == 0 && (increments < 50 || e.ledger.done.ok == 0 || e.ledger.sums == 0) {
		return fmt.Errorf("%s: only %d increments, %d transfers and %d sums of the accounts were answered", e.name, increments, e.ledger.done.ok, e.ledger.sums)
	}
	return nil
}

// halt stops the load and waits for all operations to end.
func (e *epoch) halt() {
	e.stop()
	e.running.Wait()
}

// watched compares what the watch of the counters has reported with what is
// stored, and ends the watch.
func (e *epoch) watched() (problems []string) {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	var keys []string
	for _, c := range e.counters {
		keys = append(keys, c.key)
	}
	problems = e.follower.check(ctx, readPatiently(e.clients.store), keys)
	e.deafen()
	e.hearing.Wait()
	return problems
}

// tally counts the operations after the load has stopped.
func (e *epoch) tally() (sum tally) {
	unknown := int64(e.history.Unknown())
	sum = tally{ok: int64(len(e.history.Ops)) - unknown, failed: int64(e.history.Failed), unknown: unknown}
	for i := range e.counters {
		sum.plus(e.counters[i].done)
		sum.plus(e.lists[i].done)
	}
	sum.plus(e.bank.done)
	sum.plus(e.ledger.done)
	return sum
}

// readBack compares what is stored with the answers that the clients of counters,
// lists and accounts got.
func (e *epoch) readBack() (problems []string) {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	get := readPatiently(e.clients.store)
	for _, c := range e.counters {
		problems = append(problems, c.check(ctx, get)...)
	}
	problems = append(problems, e.lists[0].check(ctx, get)...)
	problems = append(problems, e.lists[1].check(ctx, readListPatiently(e.clients.store))...)
	problems = append(problems, e.bank.check(ctx, e.clients.store)...)
	return append(problems, e.ledger.check(ctx, goTeller{e.clients.store})...)
}

// trouble returns one of the errors that the clients of the registers got.
func (e *epoch) trouble() string {
	if e.history.Error == nil {
		return ""
	}
	return ", one of them: " + strings.SplitN(e.history.Error.Error(), "\n", 2)[0]
}

// linearizable checks the history. If it is not linearizable, it stores the
// operations and a page that shows them.
func (e *epoch) linearizable(dir string) error {
	finding := history.Check(e.history, searchMax)
	if finding.Verdict == history.Linearizable {
		return nil
	}
	page, ops := filepath.Join(dir, e.name+".html"), filepath.Join(dir, e.name+".json")
	err := fmt.Errorf("%s: the history of %d operations is %s", e.name, len(e.history.Ops), finding.Verdict)
	kept := e.history.Ops
	if finding.Verdict == history.NotLinearizable {
		kept = finding.Ops
		err = fmt.Errorf("%w: no order of the operations of %s explains the last answer\n%s\nto see them on a time axis, open %s", err, finding.Key, lastOps(finding.Ops), page)
		file, fileErr := os.Create(page)
		if fileErr == nil {
			fileErr = errors.Join(finding.Draw(file, searchMax), file.Close())
		}
		err = errors.Join(err, fileErr)
	}
	encoded, jsonErr := json.Marshal(kept)
	if jsonErr == nil {
		jsonErr = os.WriteFile(ops, encoded, 0o644)
	}
	return errors.Join(fmt.Errorf("%w\noperations: %s", err, ops), jsonErr)
}

// lastOps lists the latest operations of a history, sorted by start.
func lastOps(ops []history.Op) string {
	const most = 20
	var b strings.Builder
	for _, op := range ops[max(0, len(ops)-most):] {
		end := "never"
		if op.End != history.Open {
			end = op.End.Round(time.Microsecond).String()
		}
		fmt.Fprintf(&b, "  client %-3d %14v .. %-14s %s\n", op.Client, op.Begin.Round(time.Microsecond), end, op)
	}
	return b.String()
}
