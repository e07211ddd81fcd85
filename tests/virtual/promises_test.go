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
)

// TestPromises checks the doc comments of Update, Mirror, Watch, Lock and Subscribe beside transactions over both groups.
func TestPromises(t *testing.T) {
	t.Parallel()
	slowMove := movedShard
	slowMove.delay = 10 * time.Millisecond // A client then reaches a participant before the decision does.
	for _, f := range []fault{killedLeader, unpluggedLeader, slowMove} {
		t.Run(f.name, func(t *testing.T) { checkPromises(t, f) })
	}
}

// checkPromises runs all checkers while the faults strike, one after another.
func checkPromises(t *testing.T, faults ...fault) {
	play(t, faults[0], "{app}", func(s *scene) {
		l := newLedger(s)
		handOver := l.checkWakeUps()
		lapseInCalm := l.checkLapse("10.3.6.1", 5*pace+10*s.delay)
		lapseInFault := l.checkLapse("10.3.6.2", 2*time.Second+40*s.delay)
		deleteKeys := l.checkDeletedKeys()
		s.plan(time.Second + 40*s.delay)
		l.calmUntil = s.strikeAt
		s.clients.Go(lapseInCalm)
		s.clients.Go(lapseInFault)
		checks := []func(){l.checkMirror(), l.checkWatch(), l.checkSubscribe(), l.checkLock(), l.checkUpdate()}
		l.checkDeletedLock()
		s.clients.Go(handOver)
		s.clients.Go(deleteKeys)
		l.checkCutMirror()
		s.suffer()
		for i, f := range faults[1:] {
			s.fault = f
			_, group := s.Locate(l.tags[i%len(l.tags)])
			s.aimAt(group)
			s.plan(time.Second)
			s.suffer()
		}
		s.finish()
		for _, check := range checks {
			check()
		}
	})
}

// ledger is a set of keys in both groups. Each transaction, a round, writes the next number to all of them.
type ledger struct {
	*scene
	tags, keys []string
	// roundTrip is the time of a message between two nodes and its answer.
	roundTrip time.Duration
	// calmUntil is the time of the first fault. Some promises hold only while nodes reach each other.
	calmUntil time.Time

	mu sync.Mutex // guards acks
	// acks has the time at which the Update of each round has returned.
	acks map[int]time.Time
}

const (
	ledgerPrefix = "p/"
	// A round has more bytes in the first tag than a message of a watch, which has 32 KiB.
	ledgerKeysOfFirstTag, ledgerValueBytes = 9, 4 << 10
)

func newLedger(s *scene) *ledger {
	l := &ledger{
		scene: s, tags: append([]string{s.key}, keyOfEachGroup(s.Cluster)...),
		roundTrip: 2 * (s.delay + time.Millisecond), acks: make(map[int]time.Time),
	}
	for _, tag := range l.tags {
		l.keys = append(l.keys, ledgerPrefix+tag)
	}
	for i := range ledgerKeysOfFirstTag - 1 {
		l.keys = append(l.keys, fmt.Sprint(l.keys[0], i))
	}
	noError(s.t, s.Client().Update(s.t.Context(), func(tx *client.Tx) error {
		l.write(tx, 0)
		return nil
	}))
	return l
}

// promise reports a promise as broken unless it was kept.
func (l *ledger) promise(kept bool, promise string, evidence ...any) bool {
	l.t.Helper()
	if !kept {
		l.t.Errorf("broken %v after the first fault: %s: %v", time.Since(l.calmUntil), promise, evidence)
	}
	return kept
}

func (l *ledger) calm() bool { return time.Now().Before(l.calmUntil) }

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

// ackedAt returns the last round that was acknowledged at a time.
func (l *ledger) ackedAt(t time.Time) (last int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for round, at := range l.acks {
		if !at.After(t) {
			last = max(last, round)
		}
	}
	return last
}

func (l *ledger) acked() int { return l.ackedAt(time.Now()) }

// read returns the round that a transaction sees in a key of each tag.
func (l *ledger) read(tx *client.Tx) (round int, err error) {
	acked := l.acked()
	for i, key := range l.keys[:len(l.tags)] {
		item, err := tx.Get(key)
		if err != nil {
			return 0, err
		}
		got := roundOf(item.Value)
		l.promise(got >= acked, "an Update sees acknowledged writes, and none of a failed one", key, got, acked)
		l.promise(i == 0 || got == round, "an Update reads all keys as of one time", key, got, round)
		round = got
	}
	return round, nil
}

// checkUpdate lets two clients compete for the rounds. They lose some answers. New mirrors and watches begin right after
// an acknowledgement, when the participant has not applied the round yet.
func (l *ledger) checkUpdate() (check func()) {
	reader := l.clientAt("10.3.0.9")
	for i, begin := range []func(*client.Client){l.checkNewMirror, l.checkNewWatches} {
		c := l.lossyClient(fmt.Sprint("10.3.0.", i+1))
		l.every(4*pace+20*l.delay, func() {
			l.addRound(c)
			begin(reader)
		})
	}
	l.every(2*pace, func() { l.failUpdate(reader) })
	return func() {
		noError(l.t, reader.Update(l.t.Context(), func(tx *client.Tx) error {
			round, err := l.read(tx)
			l.promise(err != nil || round == len(l.acks) && round > 0, "each Update takes effect once", round, len(l.acks))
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
		own, err := tx.Get(l.keys[0])
		l.promise(roundOf(own.Value) == round, "an Update sees its own writes", err)
		return nil
	})
	if l.promise(err == nil, "Update outlasts conflicts and lost answers", err) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.promise(l.acks[round].IsZero(), "Updates are serializable", round)
		l.acks[round] = time.Now()
	}
}

// failUpdate writes a round that no checker accepts, in a transaction that must have no effect.
func (l *ledger) failUpdate(c *client.Client) {
	want := errors.New("the function has failed")
	defer func() {
		r := recover()
		l.promise(r == nil || r == want, "only the function of an Update panics", r)
	}()
	how := rand.N(3)
	err := c.Update(l.t.Context(), func(tx *client.Tx) error {
		for _, key := range l.keys {
			tx.Put(key, []byte("failed"))
		}
		switch how {
		case 0:
			return want
		case 1:
			panic(want)
		}
		tx.Require(client.Absent(l.keys[0]))
		return nil
	})
	l.promise(err == want || how == 2 && errors.Is(err, client.ErrConditionFailed), "Update says why it has failed", err)
}
