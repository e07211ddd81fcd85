package virtual

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// TestOnceCountsOnce has clients increment a counter with ONCE, and resend a command to the next node if they get no
// reply. Each increment must count exactly once, and every node must always return the same reply for it.
func TestOnceCountsOnce(t *testing.T) {
	forEachFault(t, "counter", func(s *scenario) {
		counter := &increments{scenario: s, replies: make(map[string]int)}
		s.scheduleFault(time.Second)
		for i := range nodes {
			steadyConn, n := s.dial(i), 0
			survives := s.victim >= 0 && i != s.victim
			s.every(3*callInterval, func() {
				if untilFault := time.Until(s.faultAt); survives && untilFault > 0 && untilFault < callInterval {
					// Hold this survivor's command back until the fault. The log entry that is in flight at the fault
					// should contain a command from the victim, and this one could take its place.
					time.Sleep(untilFault)
				}
				n++
				counter.increment(steadyConn, fmt.Sprint("steady-", i, "-", n))
			})

			// Time these commands so that the fault catches one at each step of its path.
			for ms := 0; ms < 7 && !survives; ms++ {
				c := s.dial(i)
				s.atOffset(-time.Duration(ms)*time.Millisecond-time.Millisecond/4, func() { counter.increment(c, fmt.Sprint("aimed-", i, "-", ms)) })
			}

			// This client never reads its reply, and retries at another node during the fault.
			id := fmt.Sprint("dropped-", i)
			if err := s.dial(i).send(counter.command(id)...); err != nil {
				s.t.Fatal(err)
			}
			s.atOffset(time.Second, func() { counter.increment(connTo(s.Cluster, (i+1)%nodes), id) })
		}
		s.runFault()
		s.finish()
		counter.check()
	})
}

// increments tracks the increments of one counter.
type increments struct {
	*scenario

	// mu guards the fields below.
	mu sync.Mutex
	// replies maps the ID of each increment to its reply.
	replies map[string]int
	// resentCount counts the commands that were resent after an unknown outcome.
	resentCount int
	// alreadyAppliedCount counts those resent commands that had already taken effect.
	alreadyAppliedCount int
}

func (o *increments) command(id string) []any { return []any{"ONCE", id, 600, "INCR", o.key} }

// increment sends a command until it gets a reply. It leaves c connected to the node that replied.
func (o *increments) increment(c *conn, id string) {
	reply, err := c.do(o.command(id)...)
	outcomeUnknown, counterBefore := false, 0
	for !o.checkServed(c, err) && !o.t.Failed() {
		r, refused := errors.AsType[refusal](err)
		outcomeUnknown = !refused || strings.HasPrefix(string(r), "UNKNOWN")
		c.close()
		c.node = (c.node + 1) % nodes
		if reply, err = c.do("GET", o.key); err == nil {
			counterBefore, _ = strconv.Atoi(fmt.Sprint(reply))
			reply, err = c.do(o.command(id)...)
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.replies[id], _ = reply.(int)
	if outcomeUnknown {
		o.resentCount++
		if o.replies[id] <= counterBefore {
			o.alreadyAppliedCount++
		}
	}
}

func (o *increments) check() {
	t, owners := o.t, make(map[int]string)
	for id, n := range o.replies {
		if other, taken := owners[n]; taken || n < 1 || n > len(o.replies) {
			t.Errorf("increment %s got the reply %d, want a unique one from 1 to %d; the same reply went to %q", id, n, len(o.replies), other)
		}
		owners[n] = id
	}
	for i := range nodes {
		c := o.dial(i)
		for n := 1; n <= len(owners); n++ {
			c.send(o.command(owners[n])...) // receive reports any error
		}
		for n := 1; n <= len(owners); n++ {
			if reply, err := c.receive(readTimeout); reply != n {
				t.Fatalf("increment %s first got %d, and now gets %v at %v (error %v)", owners[n], n, reply, c, err)
			}
		}
		if sum := o.mustDo(c, "GET", o.key); sum != strconv.Itoa(len(o.replies)) {
			t.Errorf("after %d increments the counter is %v at %v", len(o.replies), sum, c)
		}
	}
	t.Logf("%d increments; %d were sent again after an unknown outcome, and %d of those had taken effect", len(o.replies), o.resentCount, o.alreadyAppliedCount)
	if o.victim >= 0 && o.alreadyAppliedCount == 0 {
		t.Error("no applied command had an unknown outcome, so deduplication was not tested")
	}
}
