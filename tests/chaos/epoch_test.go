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

// clients are the connections that the load uses.
type clients struct {
	// store is a Go client for all nodes.
	store *client.Client
	// redis has a client for each of several nodes.
	redis []*redis.Client
	// etcd is like redis. It is empty if the nodes have no etcd port.
	etcd []etcdStore
	// pause and onSuccess are passed on to the pacer of each client.
	pause     time.Duration
	onSuccess func(port)
	// lacksViews is true below feature level 9, which also lacks the order of pipelines.
	lacksViews bool
}

func newClients(c *faultyCluster) *clients {
	cs := &clients{store: c.Client(), pause: thinkTime}
	for i := range c.Nodes {
		cs.redis = append(cs.redis, c.redisClient(i, 16))
	}
	return cs
}

func (cs *clients) pacer(p port) pacer {
	return pacer{port: p, pause: cs.pause, onSuccess: cs.onSuccess}
}

// doors returns the doors to the keys that Go and Redis clients share. The Go client comes first.
func (cs *clients) doors() []door {
	doors := []door{{cs.store, goWriter{cs.store}, goTeller{cs.store}, cs.pacer(goPort)}}
	for _, r := range cs.redis {
		doors = append(doors, door{redisStore{r}, redisWriter{r}, redisTeller{r}, cs.pacer(redisPort)})
	}
	return doors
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
	// staircase is nil if the epoch began below feature level 9.
	staircase *staircase
	// etcd is nil if the load has no etcd clients.
	etcd *etcdLoad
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
	doors := cs.doors()
	for i, d := range doors {
		e.running.Go(func() {
			e.ledger.open(ctx, cs.store)
			e.ledger.work(ctx, d.teller, d.pacer, i)
		})
	}
	for _, d := range doors[:2] {
		e.running.Go(func() {
			e.ledger.open(ctx, cs.store)
			e.ledger.audit(ctx, d.teller, d.pacer)
		})
	}
	plan := history.Plan{
		Clients: registerClients, Keys: registerKeys, Duration: epochMax, OpTimeout: opTimeout, Pause: cs.pause,
		Prefix: name + "-register-", Reads: []history.Route{history.Follower}, Seed: seed,
	}
	e.running.Go(func() { e.history = history.Record(ctx, randomStore(doors), plan) })
	for i := range 2 {
		c := newCounter(fmt.Sprintf("%s-counter-%d", name, i))
		l := &list{prefix: fmt.Sprintf("%s-list-%d-", name, i), tokens: make(map[token]effect)}
		e.counters = append(e.counters, c)
		e.lists = append(e.lists, l)
		for j, d := range []door{doors[0], doors[1+i%len(cs.redis)], doors[1+(i+1)%len(cs.redis)]} {
			e.running.Go(func() { c.work(ctx, d.writer, d.pacer) })
			appender := d.writer
			if i == 1 {
				appender = pusher(d.writer)
			}
			e.running.Go(func() { l.work(ctx, appender, d.pacer, j) })
		}
		e.running.Go(func() { e.bank.work(ctx, cs.store, cs.pacer(goPort), i) })
	}
	if len(cs.etcd) > 0 {
		e.etcd = beginEtcdLoad(ctx, e, plan)
	}
	if !cs.lacksViews {
		e.beginViewsAndPipelines(ctx)
	}
	return e
}

// beginViewsAndPipelines adds the load that needs feature level 9.
func (e *epoch) beginViewsAndPipelines(ctx context.Context) {
	cs := e.clients
	viewer := viewTeller{goTeller{cs.store}}
	e.running.Go(func() {
		e.ledger.open(ctx, cs.store)
		e.ledger.audit(ctx, viewer, cs.pacer(goPort))
	})
	e.staircase = newStaircase(e.name)
	e.running.Go(func() { e.staircase.write(ctx, cs.redis, cs.pacer(redisPort)) })
	e.running.Go(func() { e.staircase.watch(ctx, cs.readInPipeline, cs.pacer(redisPort)) })
	e.running.Go(func() { e.staircase.watch(ctx, viewer.read, cs.pacer(goPort)) })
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
	if e.staircase != nil {
		if err := e.staircase.checkProgress(); err != nil {
			return err
		}
	}
	if e.etcd != nil {
		return e.etcd.checkProgress()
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
	sum.addHistory(e.history)
	if e.etcd != nil {
		sum.addHistory(e.etcd.history)
		sum.addAll(e.etcd.counter.outcomes)
	}
	for i := range e.counters {
		sum.addAll(e.counters[i].outcomes)
		sum.addAll(e.lists[i].outcomes)
	}
	if e.staircase != nil {
		sum.addAll(e.staircase.outcomes)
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
	if e.etcd != nil {
		problems = append(problems, e.etcd.counter.check(ctx, e.etcd.read)...)
	}
	if e.staircase != nil {
		problems = append(problems, e.staircase.check()...)
	}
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

// checkHistories checks that the histories of the registers are linearizable, and then frees their memory.
func (e *epoch) checkHistories(dir string) error {
	err := checkLinearizable(e.history, e.name, dir)
	e.history.Ops = nil
	if e.etcd != nil {
		err = errors.Join(err, checkLinearizable(e.etcd.history, e.name+"-etcd", dir))
		e.etcd.history.Ops = nil
	}
	return err
}

// checkLinearizable checks a history. If the check fails, it saves the operations and an HTML page that shows them.
func checkLinearizable(h *history.History, name, dir string) error {
	finding := history.Check(h, searchMax)
	if finding.Verdict == history.Linearizable {
		return nil
	}
	pagePath, opsPath := filepath.Join(dir, name+".html"), filepath.Join(dir, name+".json")
	err := fmt.Errorf("%s: the history of %d operations is %s", name, len(h.Ops), finding.Verdict)
	savedOps := h.Ops
	if finding.Verdict == history.NotLinearizable {
		savedOps = finding.Ops
		err = fmt.Errorf("%w: no order of the operations of %s explains the last answer\n%s\nto see them on a time axis, open %s", err, finding.Key, finding.LastOps(), pagePath)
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
