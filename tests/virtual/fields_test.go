package virtual

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

const (
	// sweepMax is "removed up to 0.2 s later" in docs/redis.md, Differences. A group rounds
	// the time up to 100 ms, and its leader looks every 100 ms for what is due. Two log writes follow.
	sweepMax = 200*time.Millisecond + 10*memnet.Latency
	// sweepAgainMax is when a group asks again for a sweep that a fault has swallowed. The docs give
	// no figure: it is twice sweepAgain of shardkv/internal/machine.
	sweepAgainMax = 2 * time.Second
)

// sweptBy returns by when something that expires must be removed.
func (s *scene) sweptBy(expiry time.Time) time.Time {
	by := expiry.Add(sweepMax + 4*s.delay)
	switch {
	case by.Before(s.strikeAt):
		return by
	case s.name == movedShard.name || by.After(s.strikeAt.Add(faultLasts)): // after a fault, leaderships return at any moment
		by = by.Add(sweepAgainMax)
	}
	if s.elects {
		return later(by, s.strikeAt.Add(failoverMax+sweepAgainMax))
	}
	return by
}

// TestFieldsExpireOnTime: fields of a hash expire one after another, before, during and after a fault.
// Each node shows a field until its time and never after. A hash whose only field has expired is removed.
func TestFieldsExpireOnTime(t *testing.T) {
	const fields, step = 18, 230 * time.Millisecond
	throughFaults(t, "{hash}", func(s *scene) {
		s.plan(time.Second + 20*s.delay)
		writer, expiries, exists := s.dial(s.leader), make([]time.Time, fields), []any{"EXISTS"}
		s.must(writer, "HSET", s.key, "stays", 1)
		for f := range expiries {
			expiries[f] = s.strikeAt.Add(time.Duration(f-2) * step).Truncate(time.Millisecond)
			exists = append(exists, fmt.Sprint(s.key, f))
			for _, hash := range []any{s.key, exists[1+f]} {
				writer.send("HSETEX", hash, "PXAT", expiries[f].UnixMilli(), "FIELDS", 1, f, 1) // receive shows a failure
			}
		}
		for range 2 * fields {
			if _, err := writer.receive(readTimeout); err != nil {
				s.t.Fatal(err)
			}
		}

		read := func(c *conn) {
			began := time.Now()
			reply, err := c.do("HKEYS", s.key)
			if !s.served(c, err) {
				return
			}
			has := func(field any) bool { return slices.Contains(reply.([]any), any(fmt.Sprint(field))) }
			if !has("stays") {
				s.t.Errorf("%v lacks the field without an expiry, %s", c, s.when(began))
			}
			for f, expiry := range expiries {
				if has(f) && began.After(expiry) {
					s.t.Errorf("%v shows field %d %v after its time, %s", c, f, began.Sub(expiry), s.when(began))
				}
				if !has(f) && time.Now().Before(expiry) {
					s.t.Errorf("%v lacks field %d %v before its time, %s", c, f, time.Until(expiry), s.when(began))
				}
			}
		}
		count := func(c *conn) {
			began := time.Now()
			reply, err := c.do(exists...)
			least, most := 0, 0
			for _, expiry := range expiries {
				if expiry.After(time.Now()) {
					least++
				}
				if s.sweptBy(expiry).After(began) {
					most++
				}
			}
			if s.served(c, err) && (reply.(int) < least || reply.(int) > most) {
				s.t.Errorf("%v has %d of the hashes with one field, %s; want %d to %d", c, reply, s.when(began), least, most)
			}
		}
		for i := range nodes {
			// Each node is asked just before and just after each expiry.
			early, late := s.dial(i), s.dial(i)
			for c, offset := range map[*conn]time.Duration{early: -7*time.Millisecond - 4*s.delay, late: time.Microsecond} {
				s.clients.Go(func() {
					for _, expiry := range expiries {
						if at := expiry.Add(offset); time.Now().Before(at) {
							sleepUntil(at)
							read(c)
						}
					}
				})
			}
		}
		counter := s.dial(s.spared()[0])
		s.every(pace, func() { count(counter) })
		s.suffer()
		sleepUntil(s.sweptBy(expiries[fields-1]))
		s.finish()
		for i := range nodes {
			c := s.dial(i)
			if left, n := s.must(c, "HLEN", s.key), s.must(c, exists...); left != 1 || n != 0 {
				s.t.Errorf("at the end %v has %v fields and %v hashes with one field, want 1 and 0", c, left, n)
			}
		}
	})
}
