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

// TestOnceCountsOnce: clients increment a counter with ONCE, and send a command to the next node if
// they get no reply. Each increment counts once, and gets the same reply from all nodes for ever.
func TestOnceCountsOnce(t *testing.T) {
	throughFaults(t, "counter", func(s *scene) {
		o := &increments{scene: s, replies: make(map[string]int)}
		s.plan(time.Second)
		for i := range nodes {
			steady, n := s.dial(i), 0
			spared := s.victim >= 0 && i != s.victim
			s.every(3*pace, func() {
				if left := time.Until(s.strikeAt); spared && left > 0 && left < pace {
					time.Sleep(left) // otherwise the entry that the strike meets may have no command of the victim
				}
				n++
				o.increment(steady, fmt.Sprint("steady-", i, "-", n))
			})

			// The strike finds a command at each step of its way.
			for ms := 0; ms < 7 && !spared; ms++ {
				c := s.dial(i)
				s.at(-time.Duration(ms)*time.Millisecond-time.Millisecond/4, func() { o.increment(c, fmt.Sprint("aimed-", i, "-", ms)) })
			}

			// A client loses a reply by itself, and asks another node during the fault.
			id := fmt.Sprint("dropped-", i)
			if err := s.dial(i).send(o.command(id)...); err != nil {
				s.t.Fatal(err)
			}
			s.at(time.Second, func() { o.increment(connTo(s.Cluster, (i+1)%nodes), id) })
		}
		s.suffer()
		s.finish()
		o.check()
	})
}

// increments are those of one counter.
type increments struct {
	*scene

	mu      sync.Mutex     // guards what follows
	replies map[string]int // by ID
	unknown int            // commands that were sent again after an unknown outcome
	landed  int            // those of them that had taken effect
}

func (o *increments) command(id string) []any { return []any{"ONCE", id, 600, "INCR", o.key} }

// increment sends a command until it gets a reply. c goes on to the node that has given it.
func (o *increments) increment(c *conn, id string) {
	reply, err := c.do(o.command(id)...)
	unknown, before := false, 0
	for !o.served(c, err) && !o.t.Failed() {
		r, refused := errors.AsType[refusal](err)
		unknown = !refused || strings.HasPrefix(string(r), "UNKNOWN")
		c.close()
		c.node = (c.node + 1) % nodes
		if reply, err = c.do("GET", o.key); err == nil {
			before, _ = strconv.Atoi(fmt.Sprint(reply))
			reply, err = c.do(o.command(id)...)
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.replies[id], _ = reply.(int)
	if unknown {
		o.unknown++
		if o.replies[id] <= before {
			o.landed++
		}
	}
}

func (o *increments) check() {
	t, owners := o.t, make(map[int]string)
	for id, n := range o.replies {
		if other, taken := owners[n]; taken || n < 1 || n > len(o.replies) {
			t.Errorf("%s got the reply %d of %d. It was also that of %q", id, n, len(o.replies), other)
		}
		owners[n] = id
	}
	for i := range nodes {
		c := o.dial(i)
		for n := 1; n <= len(owners); n++ {
			c.send(o.command(owners[n])...) // receive shows a failure
		}
		for n := 1; n <= len(owners); n++ {
			if again, err := c.receive(readTimeout); again != n {
				t.Fatalf("%s got %d, and now gets %v at %v: %v", owners[n], n, again, c, err)
			}
		}
		if sum := o.must(c, "GET", o.key); sum != strconv.Itoa(len(o.replies)) {
			t.Errorf("after %d increments the counter is %v at %v", len(o.replies), sum, c)
		}
	}
	t.Logf("%d increments; %d were sent again after an unknown outcome, and %d of those had taken effect", len(o.replies), o.unknown, o.landed)
	if o.victim >= 0 && o.landed == 0 {
		t.Error("the fault has hidden the outcome of no command that took effect: the test shows nothing")
	}
}
