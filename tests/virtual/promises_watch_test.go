package virtual

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// ageMax is the limit that the doc comment of Mirror.Age gives.
	ageMax = 3 * time.Second
	// ageMargin is the margin that the same comment allows: one second, plus the latency of a message.
	ageMargin = time.Second + 2*callInterval
)

// roundsIn checks the keys of a mirror, and returns the round of each shard: the number of the last ledger transaction
// that the shard shows. No round may be below roundMin.
func (l *ledger) roundsIn(m *client.Mirror, roundMin int, promise string) map[shardmap.ShardID]int {
	rounds := make(map[shardmap.ShardID]int)
	var keys []string
	for _, item := range m.Items() {
		keys = append(keys, item.Key)
		shard, round := l.sharding.Shard([]byte(item.Key)), roundOf(item.Value)
		if other, known := rounds[shard]; known {
			l.ensure(round == other, "a mirror shows whole transactions within a shard", item.Key, round, other)
		}
		l.ensure(round >= roundMin, promise, item.Key, round, roundMin)
		rounds[shard] = round
	}
	l.ensure(slices.Equal(keys, slices.Sorted(slices.Values(l.keys))), "a mirror has all keys in order, and no locks", keys)
	return rounds
}

func (l *ledger) checkNewMirror(c *client.Client) {
	acked := l.lastAcked()
	m, err := c.Mirror(l.t.Context(), ledgerPrefix)
	if l.ensure(err == nil, "a mirror loads", err) {
		m.Close()
		l.ensure(errors.Is(m.Err(), client.ErrClosed), "Err says why a mirror has ended", m.Err())
		l.roundsIn(m, acked, "a new mirror has all acknowledged writes")
	}
}

// checkMirror checks a mirror after each change. Its links are slow, so that time passes between messages.
func (l *ledger) checkMirror() (check func()) {
	const ip = "10.3.1.1"
	for _, n := range l.Nodes {
		l.Net.SetRateLimit(n.Host, ip, 2<<20)
	}
	loadCtx, cancel := context.WithCancel(l.t.Context())
	m, err := l.clientAt(ip).Mirror(loadCtx, ledgerPrefix)
	cancel() // the mirror must outlive this context
	mustSucceed(l.t, err)
	l.clients.Go(func() {
		var previousRounds map[shardmap.ShardID]int
		var previousChanged <-chan struct{}
		for l.ctx.Err() == nil && l.ensure(m.Err() == nil, "a mirror outlasts faults", m.Err()) {
			changed := m.Changed()
			rounds := l.roundsByAge(m)
			for shard, round := range rounds {
				l.ensure(round >= previousRounds[shard], "a mirror never goes back", previousRounds, rounds)
			}
			select {
			case <-previousChanged:
			default:
				l.ensure(previousRounds == nil || maps.Equal(previousRounds, rounds), "Changed signals each change", previousRounds, rounds)
			}
			previousRounds, previousChanged = rounds, changed
			select {
			case <-changed:
			case <-time.After(callInterval):
			}
		}
	})
	return func() {
		wait.WithinPromise(l.t, recoveryMax, func() error {
			for _, key := range l.keys {
				if item, _ := m.Get(key); roundOf(item.Value) != l.lastAcked() || m.Age() > ageMax {
					return fmt.Errorf("the mirror has round %d, want %d, in the key %s; its age is %v", roundOf(item.Value), l.lastAcked(), key, m.Age())
				}
			}
			return nil
		})
	}
}

// checkCutMirror checks the age of a mirror that is cut off from the start.
func (l *ledger) checkCutMirror() {
	const ip = "10.3.1.2"
	m, err := l.clientAt(ip).Mirror(l.t.Context(), ledgerPrefix)
	mustSucceed(l.t, err)
	cutOff(l.Cluster, ip)
	l.every(callInterval, func() { l.roundsByAge(m) })
}

// roundsByAge calls roundsIn, and requires the mirror to have every round that was acknowledged longer ago than its
// reported age.
func (l *ledger) roundsByAge(m *client.Mirror) map[shardmap.ShardID]int {
	return l.roundsIn(m, l.lastAckedAt(time.Now().Add(-m.Age()-ageMargin)), "a mirror is no older than its Age")
}

// checkNewWatches checks the version at which a key's watch starts, both by default and with FromVersion.
func (l *ledger) checkNewWatches(c *client.Client) {
	key, acked := l.keys[1], l.lastAcked()
	expect := func(w *client.Watcher, roundMin, roundMax int, promise string) {
		l.clients.Go(func() {
			defer w.Close()
			if e, err := w.Next(l.ctx); err == nil && e.Kind != client.EventReset {
				round := roundOf(e.Value)
				l.ensure(e.Key == key && roundMin <= round && round <= roundMax, promise, e.Key, round, roundMin, roundMax)
			}
		})
	}
	defaultWatch, err := c.Watch(l.t.Context(), key)
	if !l.ensure(err == nil, "a watch begins", err) {
		return
	}
	item, err := c.Get(l.t.Context(), key)
	if !l.ensure(err == nil, "a key can be read", err) {
		return
	}
	nextRound := roundOf(item.Value) + 1
	expect(defaultWatch, acked+1, nextRound, "a watch begins with the first change after its call")
	versionWatch, err := c.Watch(l.t.Context(), key, client.FromVersion(item.Version))
	if l.ensure(err == nil, "a watch begins", err) {
		expect(versionWatch, nextRound, nextRound, "a watch begins after FromVersion")
	}
}

// watchedShard is the state of a shard according to its events so far.
type watchedShard struct {
	version uint64
	loading bool
	rounds  map[string]int
}

func (l *ledger) checkEvent(s *watchedShard, e client.Event) {
	switch {
	case e.Kind == client.EventReset:
		l.ensure(e.Version >= s.version, "a reset does not go back", e.Version, s.version)
		*s = watchedShard{version: e.Version, loading: true, rounds: make(map[string]int)}
	case e.Kind == client.EventComplete:
		rounds := slices.Compact(slices.Collect(maps.Values(s.rounds)))
		l.ensure(s.loading && len(rounds) <= 1, "the keys after a reset are as of one version", s.rounds)
		s.loading = false
	case s.loading:
		l.ensure(e.Version <= s.version, "the keys after a reset are as of its version", e.Version, s.version)
	default:
		l.ensure(e.Version > s.version, "the events of a shard come once and in order", e.Version, s.version)
		l.ensure(strings.HasPrefix(e.Key, ledgerPrefix), "a watch reports only its keys", e.Key)
		s.version = e.Version
	}
	if slices.Contains(l.keys, e.Key) {
		last, known := s.rounds[e.Key]
		round := roundOf(e.Value)
		isNextRound := known && round == last+1
		l.ensure(s.loading || isNextRound, "a watch leaves no change out", e.Key, round, last)
		s.rounds[e.Key] = round
	}
}

// checkWatch watches all keys. It occasionally replaces the watch with one that resumes from its token.
func (l *ledger) checkWatch() (check func()) {
	c := l.clientAt("10.3.2.1")
	w, err := c.WatchPrefix(l.t.Context(), ledgerPrefix, client.WithState())
	mustSucceed(l.t, err)
	var watchedShards [shards]watchedShard
	step := func(ctx context.Context) error {
		e, err := w.Next(ctx)
		if err != nil {
			return err
		}
		l.checkEvent(&watchedShards[e.Shard], e)
		if rand.N(30) == 0 {
			w.Close()
			w, err = c.WatchPrefix(l.t.Context(), ledgerPrefix, client.FromToken(w.Token()))
		}
		return err
	}
	l.clients.Go(func() {
		var err error
		for err == nil {
			err = step(l.ctx)
		}
		l.ensure(l.ctx.Err() != nil, "a watch outlasts faults", err)
	})
	return func() {
		ctx, cancel := context.WithTimeout(l.t.Context(), recoveryMax)
		defer cancel()
		for _, key := range l.keys {
			for watchedShards[l.sharding.Shard([]byte(key))].rounds[key] < l.lastAcked() {
				if err := step(ctx); !l.ensure(err == nil, "a watch reports the last change", key, err) {
					return
				}
			}
		}
	}
}

// checkSubscribe publishes ascending numbers. Every second one is published by a transaction that spans both groups.
func (l *ledger) checkSubscribe() (check func()) {
	c := l.clientAt("10.3.3.1")
	var sentCount, sentBeforeFault atomic.Int64
	byName := l.listen(c.Subscribe, "news", "", &sentBeforeFault)
	byPattern := l.listen(c.SubscribePatterns, "n*", "n*", &sentBeforeFault)
	publishIf := func(condition client.Compare, payload any) error {
		_, err := c.Txn().If(condition).Then(client.CommandOp("INCR", "n"+l.tags[1]), client.CommandOp("INCR", "n"+l.tags[2]),
			client.CommandOp("PUBLISH", "news", payload)).Commit(l.t.Context())
		return err
	}
	publish := func() {
		var err error
		if n := sentCount.Add(1); n%2 == 1 {
			_, err = c.Publish(l.t.Context(), "news", fmt.Append(nil, n))
		} else {
			err = errors.Join(publishIf(client.Absent("nothing"), n), publishIf(client.VersionIs("nothing", 1), "failed"))
		}
		if time.Now().Add(2 * l.roundTrip).Before(l.firstFaultAt) {
			l.ensure(err == nil, "a message can be published", err)
			sentBeforeFault.Store(sentCount.Load())
		}
	}
	publish()
	l.every(2*callInterval, publish)
	return func() {
		countBefore := sentCount.Load()
		wait.WithinPromise(l.t, recoveryMax, func() error {
			publish()
			if last := min(byName.Load(), byPattern.Load()); last <= countBefore {
				return fmt.Errorf("a subscription has got nothing after message %d", last)
			}
			return nil
		})
	}
}

// listen checks the messages of a subscription until the test ends. It returns a counter that holds the number of the
// latest message.
func (l *ledger) listen(
	subscribe func(context.Context, ...string) (*client.Subscription, error), name, pattern string, sentBeforeFault *atomic.Int64,
) *atomic.Int64 {
	subscribeCtx, cancel := context.WithCancel(l.t.Context())
	s, err := subscribe(subscribeCtx, name)
	cancel() // the subscription must outlive this context
	mustSucceed(l.t, err)
	latest := new(atomic.Int64)
	go func() {
		for missed := false; ; {
			m, err := s.Next(l.t.Context())
			if errors.Is(err, client.ErrMissed) {
				missed = true
				continue
			}
			if err != nil {
				return // if this happens too early, the final check fails
			}
			n := int64(roundOf(m.Payload))
			last := latest.Swap(n)
			l.ensure(n > 0, "a transaction publishes only if it takes effect", string(m.Payload))
			l.ensure(m.Channel == "news" && m.Pattern == pattern, "a message names its channel and pattern", m)
			l.ensure(missed || n > last, "messages come at most once and in order", n, last)
			l.ensure(missed || n == last+1 || last >= sentBeforeFault.Load(), "only a fault loses messages", n, last)
			missed = false
		}
	}()
	return latest
}
