//go:build long

package virtual

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

var promiseSeeds = flag.Uint64("promise-seeds", 24, "the number of series of faults in TestLongPromises")

// TestLongPromises runs the checks of TestPromises with sequences of faults. A seed determines the faults, but not the
// scheduling of goroutines.
func TestLongPromises(t *testing.T) {
	t.Parallel()
	choices := []fault{killedLeader, killedFollower, isolatedLeader, isolatedFollower, unpluggedLeader, cutSlowLink, movedShard}
	for seed := range *promiseSeeds {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			random, faults := rand.New(rand.NewPCG(seed, 0)), make([]fault, 4)
			for i := range faults {
				faults[i] = choices[random.IntN(len(choices))]
				t.Log(faults[i].name)
			}
			checkPromises(t, faults...)
		})
	}
}

// TestLongASlowSubscriberBesideTransactions lets one subscription fall behind. It must be told that it has missed
// messages, and the other checkers must not be affected.
func TestLongASlowSubscriberBesideTransactions(t *testing.T) {
	runScenario(t, movedShard, "{app}", func(s *scenario) {
		l := newLedger(s)
		s.scheduleFault(3 * time.Second)
		l.firstFaultAt = s.faultAt
		checks := []func(){l.checkSubscribe(), l.checkUpdate()}
		s.clients.Go(l.checkSlowSubscriber)
		s.runFault()
		s.finish()
		for _, check := range checks {
			check()
		}
	})
}

func (l *ledger) checkSlowSubscriber() {
	const published = 100
	c := l.clientAt("10.3.3.2")
	ctx, cancel := context.WithTimeout(l.t.Context(), time.Minute)
	defer cancel()
	slowSubscription, err := c.Subscribe(ctx, "bulk")
	for i := 0; i < published && err == nil; i++ {
		_, err = c.Publish(ctx, "bulk", fmt.Appendf(nil, "%-*d", 512<<10, i))
	}
	for i := 0; i < published && err == nil; i++ {
		var m client.Message
		m, err = slowSubscription.Next(ctx)
		l.ensure(err != nil || roundOf(m.Payload) == i, "a slow subscriber loses no message without notice", i)
	}
	if !l.ensure(errors.Is(err, client.ErrMissed), "a subscriber that is too far behind gets ErrMissed", err) {
		return
	}
	_, err = c.Publish(ctx, "bulk", []byte("again"))
	m, nextErr := slowSubscription.Next(ctx)
	l.ensure(string(m.Payload) == "again", "a slow subscriber subscribes again", err, nextErr)
}
