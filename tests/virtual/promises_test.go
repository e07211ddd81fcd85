package virtual

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestPromises checks the guarantees in the doc comments of Update, Mirror, Watch, Lock and Subscribe, while
// transactions span both groups.
func TestPromises(t *testing.T) {
	t.Parallel()
	slowMove := movedShard
	slowMove.delay = 10 * time.Millisecond // lets a client reach a participant before the decision does
	for _, f := range []fault{killedLeader, unpluggedLeader, slowMove} {
		t.Run(f.name, func(t *testing.T) { checkPromises(t, f) })
	}
}

// checkPromises runs all checkers while it injects the faults one after another.
func checkPromises(t *testing.T, faults ...fault) {
	runScenario(t, faults[0], "{app}", func(s *scenario) {
		l := newLedger(s)
		passLockOn := l.checkWakeUps()
		expireLockBeforeFault := l.checkLockExpiry("10.3.6.1", 5*callInterval+10*s.delay)
		expireLockDuringFault := l.checkLockExpiry("10.3.6.2", 2*time.Second+40*s.delay)
		deleteKeys := l.checkDeletedKeys()
		s.scheduleFault(time.Second + 40*s.delay)
		l.firstFaultAt = s.faultAt
		s.clients.Go(expireLockBeforeFault)
		s.clients.Go(expireLockDuringFault)
		checks := []func(){l.checkMirror(), l.checkWatch(), l.checkSubscribe(), l.checkLock(), l.checkUpdate()}
		l.checkDeletedLock()
		s.clients.Go(passLockOn)
		s.clients.Go(deleteKeys)
		l.checkCutMirror()
		s.runFault()
		for i, f := range faults[1:] {
			s.fault = f
			_, group := s.Locate(l.tags[i%len(l.tags)])
			s.targetGroup(group)
			s.scheduleFault(time.Second)
			s.runFault()
		}
		s.finish()
		for _, check := range checks {
			check()
		}
	})
}

// ledger is a set of keys in both groups. A round is one transaction that writes the next number to all of these keys.
type ledger struct {
	*scenario
	sharding shardmap.Sharding
	// tags lists the hash tags of the keys, which decide their shards.
	tags, keys []string
	// roundTrip is the round-trip time between two nodes.
	roundTrip time.Duration
	// firstFaultAt is the time of the first fault. Some guarantees hold only before it, while all nodes reach each
	// other.
	firstFaultAt time.Time

	// mu guards acks.
	mu sync.Mutex
	// acks holds the time at which the Update of each round returned.
	acks map[int]time.Time
}

const (
	ledgerPrefix = "p/"
	// A round writes so many bytes to the keys of the first tag that they do not fit in one watch message, which holds
	// 32 KiB.
	ledgerKeysOfFirstTag, ledgerValueBytes = 9, 4 << 10
)

func newLedger(s *scenario) *ledger {
	l := &ledger{sharding: cluster.ShardingOf(s.Map()),
		scenario: s, tags: append([]string{s.key}, keyOfEachGroup(s.Cluster)...),
		roundTrip: 2 * (s.delay + time.Millisecond), acks: make(map[int]time.Time),
	}
	for _, tag := range l.tags {
		l.keys = append(l.keys, ledgerPrefix+tag)
	}
	for i := range ledgerKeysOfFirstTag - 1 {
		l.keys = append(l.keys, fmt.Sprint(l.keys[0], i))
	}
	mustSucceed(s.t, s.Client().Update(s.t.Context(), func(tx *client.Tx) error {
		l.write(tx, 0)
		return nil
	}))
	return l
}

// ensure fails the test with the text of a promise and the evidence, unless isKept is true. It returns isKept.
func (l *ledger) ensure(isKept bool, promise string, evidence ...any) bool {
	l.t.Helper()
	if !isKept {
		l.t.Errorf("%v after the first fault, this promise is broken: %s; evidence: %v", time.Since(l.firstFaultAt), promise, evidence)
	}
	return isKept
}

func (l *ledger) beforeFault() bool { return time.Now().Before(l.firstFaultAt) }

func (l *ledger) clientAt(ip string) *client.Client {
	return clientAt(l.t, l.Cluster, ip, client.Options{})
}

func (l *ledger) write(tx *client.Tx, round int) {
	for _, key := range l.keys {
		tx.Put(key, fmt.Appendf(nil, "%-*d", ledgerValueBytes, round))
	}
}

// roundOf returns the round in a value, or -1.
func roundOf(value []byte) int {
	number, _, _ := bytes.Cut(value, []byte(" "))
	round, err := strconv.Atoi(string(number))
	if err != nil {
		return -1
	}
	return round
}

// lastAckedAt returns the last round that had been acknowledged by time t.
func (l *ledger) lastAckedAt(t time.Time) (last int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for round, ackTime := range l.acks {
		if !ackTime.After(t) {
			last = max(last, round)
		}
	}
	return last
}

func (l *ledger) lastAcked() int { return l.lastAckedAt(time.Now()) }

// read reads one key of each tag in a transaction, and returns their round.
func (l *ledger) read(tx *client.Tx) (round int, err error) {
	acked := l.lastAcked()
	for i, key := range l.keys[:len(l.tags)] {
		item, err := tx.Get(key)
		if err != nil {
			return 0, err
		}
		got := roundOf(item.Value)
		l.ensure(got >= acked, "an Update sees acknowledged writes, and none of a failed one", key, got, acked)
		l.ensure(i == 0 || got == round, "an Update reads all keys as of one time", key, got, round)
		round = got
	}
	return round, nil
}

// checkUpdate lets two clients compete to write rounds. Both lose some responses. It starts new mirrors and watches
// right after each acknowledgement, when the transaction's participant has not yet applied the round.
func (l *ledger) checkUpdate() (check func()) {
	reader := l.clientAt("10.3.0.9")
	for i, checkNewReader := range []func(*client.Client){l.checkNewMirror, l.checkNewWatches} {
		c := l.lossyClient(fmt.Sprint("10.3.0.", i+1))
		l.every(4*callInterval+20*l.delay, func() {
			l.addRound(c)
			checkNewReader(reader)
		})
	}
	l.every(2*callInterval, func() { l.failUpdate(reader) })
	return func() {
		mustSucceed(l.t, reader.Update(l.t.Context(), func(tx *client.Tx) error {
			round, err := l.read(tx)
			isLatestRound := round == len(l.acks) && round > 0
			l.ensure(err != nil || isLatestRound, "each Update takes effect once", round, len(l.acks))
			return err
		}))
	}
}

func (l *ledger) addRound(c *client.Client) {
	var round int
	err := c.Update(l.t.Context(), func(tx *client.Tx) error {
		last, err := l.read(tx)
		if err != nil {
			return err
		}
		round = last + 1
		l.write(tx, round)
		written, err := tx.Get(l.keys[0])
		l.ensure(roundOf(written.Value) == round, "an Update sees its own writes", err)
		return nil
	})
	if l.ensure(err == nil, "Update outlasts conflicts and lost answers", err) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.ensure(l.acks[round].IsZero(), "Updates are serializable", round)
		l.acks[round] = time.Now()
	}
}

// failUpdate writes an invalid round in a transaction that fails. The checkers would notice if it took effect.
func (l *ledger) failUpdate(c *client.Client) {
	want := errors.New("the function has failed")
	defer func() {
		r := recover()
		l.ensure(r == nil || r == want, "only the function of an Update panics", r)
	}()
	failureKind := rand.N(3)
	err := c.Update(l.t.Context(), func(tx *client.Tx) error {
		for _, key := range l.keys {
			tx.Put(key, []byte("failed"))
		}
		switch failureKind {
		case 0:
			return want
		case 1:
			panic(want)
		}
		tx.Require(client.Absent(l.keys[0]))
		return nil
	})
	isConditionError := failureKind == 2 && errors.Is(err, client.ErrConditionFailed)
	l.ensure(err == want || isConditionError, "Update says why it has failed", err)
}
