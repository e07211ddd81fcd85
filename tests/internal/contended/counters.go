package contended

import (
	"sync"

	"github.com/flotilla-kv/flotilla/client"
)

// incrementer is the name of the role that increments the counters.
const incrementer = "increment"

// counters tracks two hot keys, which are always incremented together.
type counters struct {
	// mu guards the fields below.
	mu sync.Mutex
	// highest is the highest value that a call has returned. Calls that begin later must not see less.
	highest int64
	// owners has the caller whose increment has returned a value.
	owners map[int64]string
}

func (l *Load) counterKeys() []string { return []string{"counter" + l.tags[0], "counter" + l.tags[2]} }

// observe records a value, and returns the highest so far.
func (s *counters) observe(value int64) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.highest = max(s.highest, value)
	return s.highest
}

// claim records the result of an increment, and returns the caller that got it before, or "".
func (s *counters) claim(value int64, name string) (earlier string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.owners == nil {
		s.owners = make(map[int64]string)
	}
	earlier, s.owners[value] = s.owners[value], name
	return earlier
}

func (c *caller) increment() error {
	keys, before := c.counterKeys(), c.counters.observe(0)
	results, _, err := c.write(client.IncrOp(keys[0], 1), client.IncrOp(keys[1], 1))
	if err != nil {
		return err
	}
	a, b := results[0].Number, results[1].Number
	if a != b || a <= before {
		c.violation("%s has incremented the counters to %d and %d, want equal values above %d", c.name, a, b, before)
	}
	if earlier := c.counters.claim(a, c.name); earlier != "" {
		c.violation("both %s and %s have incremented the counters to %d", earlier, c.name, a)
	}
	c.counters.observe(a)
	return nil
}

// counterRead reads the counters, and the tallies of those who increment them.
func (l *Load) counterRead() read {
	keys, before := l.counterKeys(), l.counters.observe(0)
	for _, c := range l.callers {
		if c.role.name == incrementer {
			keys = append(keys, c.tallyKey())
		}
	}
	return read{keys: keys, check: func(values []string) {
		a, b, tallies := l.number(values[0]), l.number(values[1]), l.sum(values[2:])
		if a != b || a != tallies || a < before {
			l.violation("a read has the counters %d and %d and tallies of %d, want equal values from %d on", a, b, tallies, before)
		}
		l.counters.observe(a)
	}}
}

func (l *Load) sum(values []string) (sum int64) {
	for _, value := range values {
		sum += l.number(value)
	}
	return sum
}
