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
		cs.redis = append(cs.redis, c.redisClient(i, 16))
	}
	return cs
}

// An epoch is a period of load with its own keys, from its start to its check. It
// is short, so that its history can be checked in reasonable time.
type epoch struct {
	name        string
	clients     *clients
	stop        context.CancelFunc
	running     sync.WaitGroup
	stopWatch   context.CancelFunc
	watcherDone sync.WaitGroup

	// history is set when the load has stopped.
	history  *history.History
	counters []*counter
	// lists[0] appends to strings, and lists[1] to Redis lists.
	lists    []*list
	bank     *bank
	ledger   *ledger
	follower *follower
}

// These constants size an epoch. A register is a key whose operations are checked for linearizability.
const (
	registerKeys    = 6
	registerClients = 6
	// epochMax limits the load, which is normally stopped much earlier.
	epochMax = 10 * time.Minute
	// searchMax limits the search for a linearization.
	searchMax = 2 * time.Minute
)

// beginEpoch starts a new load.
func beginEpoch(cs *clients, name string, seed uint64) *epoch {
	ctx, stop := context.WithCancel(context.Background())
	watchCtx, stopWatch := context.WithCancel(context.Background())
	e := &epoch{name: name, clients: cs, stop: stop, stopWatch: stopWatch, bank: &bank{prefix: name + "-bank"}, ledger: newLedger(name), follower: newFollower(name + "-counter-")}
	e.watcherDone.Go(func() { e.follower.work(watchCtx, cs.store) })
	stores := randomStore{cs.store}
	writers := []writer{goWriter{cs.store}}
	tellers := []teller{goTeller{cs.store}}
	for _, r := range cs.redis {
		stores = append(stores, redisStore{r})
		writers = append(writers, redisWriter{r})
		tellers = append(tellers, redisTeller{r})
	}
	for i, teller := range tellers {
		e.running.Go(func() {
			e.ledger.open(ctx, cs.store)
			e.ledger.work(ctx, teller, i)
		})
	}
	for _, teller := range tellers[:2] {
		e.running.Go(func() {
			e.ledger.open(ctx, cs.store)
			e.ledger.audit(ctx, teller)
		})
	}
	plan := history.Plan{
		Clients: registerClients, Keys: registerKeys, Duration: epochMax, OpTimeout: opTimeout, Pause: thinkTime,
		Prefix: name + "-register-", Reads: []client.ReadOption{client.Follower(), client.Lease()}, Seed: seed,
	}
	e.running.Go(func() { e.history = history.Record(ctx, stores, plan) })
	for i := range 2 {
		c := &counter{key: fmt.Sprintf("%s-counter-%d", name, i), seenResults: make(map[int64]bool)}
		l := &list{prefix: fmt.Sprintf("%s-list-%d-", name, i), tokens: make(map[token]effect)}
		e.counters = append(e.counters, c)
		e.lists = append(e.lists, l)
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

// checkProgress returns an error until the load has done enough for its checks to be meaningful.
func (e *epoch) checkProgress() error {
	increments := int64(0)
	for _, c := range e.counters {
		c.mu.Lock()
		increments += c.outcomes.ok
		c.mu.Unlock()
	}
	e.ledger.mu.Lock()
	defer e.ledger.mu.Unlock()
	if len(e.ledger.problems) == 0 && (increments < 50 || e.ledger.outcomes.ok == 0 || e.ledger.audits == 0) {
		return fmt.Errorf("%s: only %d increments, %d transfers and %d sums of the accounts were answered", e.name, increments, e.ledger.outcomes.ok, e.ledger.audits)
	}
	return nil
}

// halt stops the load and waits for all operations to end.
func (e *epoch) halt() {
	e.stop()
	e.running.Wait()
}

// checkWatch compares the events of the counters' watch with the stored values, and ends the watch.
func (e *epoch) checkWatch() (problems []string) {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	var keys []string
	for _, c := range e.counters {
		keys = append(keys, c.key)
	}
	problems = e.follower.check(ctx, readWithRetries(e.clients.store), keys)
	e.stopWatch()
	e.watcherDone.Wait()
	return problems
}

// tally counts the operations after the load has stopped.
func (e *epoch) tally() (sum tally) {
	unknown := int64(e.history.UnknownCount())
	sum = tally{ok: int64(len(e.history.Ops)) - unknown, failed: int64(e.history.Failed), unknown: unknown}
	for i := range e.counters {
		sum.addAll(e.counters[i].outcomes)
		sum.addAll(e.lists[i].outcomes)
	}
	sum.addAll(e.bank.outcomes)
	sum.addAll(e.ledger.outcomes)
	return sum
}

// readBack compares the stored counters, lists and accounts with the responses that their clients got.
func (e *epoch) readBack() (problems []string) {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	get := readWithRetries(e.clients.store)
	for _, c := range e.counters {
		problems = append(problems, c.check(ctx, get)...)
	}
	problems = append(problems, e.lists[0].check(ctx, get)...)
	problems = append(problems, e.lists[1].check(ctx, readListWithRetries(e.clients.store))...)
	problems = append(problems, e.bank.check(ctx, e.clients.store)...)
	return append(problems, e.ledger.check(ctx, goTeller{e.clients.store})...)
}

// sampleError formats one of the errors that the clients of the registers got.
func (e *epoch) sampleError() string {
	if e.history.Error == nil {
		return ""
	}
	return ", one of them: " + strings.SplitN(e.history.Error.Error(), "\n", 2)[0]
}

// checkLinearizable checks the history. If the check fails, it saves the operations and an HTML page that shows them.
func (e *epoch) checkLinearizable(dir string) error {
	finding := history.Check(e.history, searchMax)
	if finding.Verdict == history.Linearizable {
		return nil
	}
	pagePath, opsPath := filepath.Join(dir, e.name+".html"), filepath.Join(dir, e.name+".json")
	err := fmt.Errorf("%s: the history of %d operations is %s", e.name, len(e.history.Ops), finding.Verdict)
	savedOps := e.history.Ops
	if finding.Verdict == history.NotLinearizable {
		savedOps = finding.Ops
		err = fmt.Errorf("%w: no order of the operations of %s explains the last answer\n%s\nto see them on a time axis, open %s", err, finding.Key, lastOps(finding.Ops), pagePath)
		file, fileErr := os.Create(pagePath)
		if fileErr == nil {
			fileErr = errors.Join(finding.Draw(file, searchMax), file.Close())
		}
		err = errors.Join(err, fileErr)
	}
	encoded, jsonErr := json.Marshal(savedOps)
	if jsonErr == nil {
		jsonErr = os.WriteFile(opsPath, encoded, 0o644)
	}
	return errors.Join(fmt.Errorf("%w\noperations: %s", err, opsPath), jsonErr)
}

// lastOps lists the latest operations of a history, sorted by start.
func lastOps(ops []history.Op) string {
	const opsMax = 20
	var b strings.Builder
	for _, op := range ops[max(0, len(ops)-opsMax):] {
		end := "never"
		if op.End != history.NeverEnded {
			end = op.End.Round(time.Microsecond).String()
		}
		fmt.Fprintf(&b, "  client %-3d %14v .. %-14s %s\n", op.Client, op.Begin.Round(time.Microsecond), end, op)
	}
	return b.String()
}
