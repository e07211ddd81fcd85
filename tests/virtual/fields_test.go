package virtual

import (
	"fmt"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

const (
	// sweepMax is the time within which a sweep removes expired data: "removed up to 0.2 s later" in
	// docs/reference/redis-differences.md. A group rounds an expiry time up to 100 ms, and its leader checks for expired
	// data every 100 ms. Two log writes follow.
	sweepMax = 200*time.Millisecond + 10*memnet.Latency
	// sweepAgainMax is the time within which a group retries a sweep that was lost in a fault. The docs give no
	// figure, so it is twice the constant sweepRetryMs in shardkv/internal/machine.
	sweepAgainMax = 2 * time.Second
)

// sweepDeadline returns the time by which data with the given expiry must have been removed.
func (s *scenario) sweepDeadline(expiry time.Time) time.Time {
	deadline := expiry.Add(sweepMax + 4*s.delay)
	switch {
	case deadline.Before(s.faultAt):
		return deadline
	case s.name == movedShard.name || deadline.After(s.faultAt.Add(faultDuration)): // after a fault, leadership can move back at any time
		deadline = deadline.Add(sweepAgainMax)
	}
	if s.causesElection {
		return laterOf(deadline, s.faultAt.Add(failoverMax+sweepAgainMax))
	}
	return deadline
}

// TestFieldsExpireOnTime lets the fields of a hash expire one by one before, during and after a fault. Each node must
// return a field until its expiry and never after. A hash must be removed once its only field has expired.
func TestFieldsExpireOnTime(t *testing.T) {
	const fields, expiryInterval = 18, 230 * time.Millisecond
	forEachFault(t, "{hash}", func(s *scenario) {
		s.scheduleFault(time.Second + 20*s.delay)
		writer, expiries, existsCommand := s.dial(s.leader), make([]time.Time, fields), []any{"EXISTS"}
		s.mustDo(writer, "HSET", s.key, "stays", 1)
		for f := range expiries {
			expiries[f] = s.faultAt.Add(time.Duration(f-2) * expiryInterval).Truncate(time.Millisecond)
			existsCommand = append(existsCommand, fmt.Sprint(s.key, f))
			for _, hash := range []any{s.key, existsCommand[1+f]} {
				writer.send("HSETEX", hash, "PXAT", expiries[f].UnixMilli(), "FIELDS", 1, f, 1) // receive reports any error
			}
		}
		for range 2 * fields {
			if _, err := writer.receive(readTimeout); err != nil {
				s.t.Fatal(err)
			}
		}

		checkFields := func(c *conn) {
			began := time.Now()
			reply, err := c.do("HKEYS", s.key)
			if !s.checkServed(c, err) {
				return
			}
			hasField := func(field any) bool { return slices.Contains(reply.([]any), any(fmt.Sprint(field))) }
			if !hasField("stays") {
				s.t.Errorf("%v lacks the field without an expiry, %s", c, s.formatFaultOffset(began))
			}
			for f, expiry := range expiries {
				if hasField(f) && began.After(expiry) {
					s.t.Errorf("%v still returns field %d %v after its expiry, %s", c, f, began.Sub(expiry), s.formatFaultOffset(began))
				}
				if !hasField(f) && time.Now().Before(expiry) {
					s.t.Errorf("%v lacks field %d %v before its expiry, %s", c, f, time.Until(expiry), s.formatFaultOffset(began))
				}
			}
		}
		checkHashCount := func(c *conn) {
			began := time.Now()
			reply, err := c.do(existsCommand...)
			wantMin, wantMax := 0, 0
			for _, expiry := range expiries {
				if expiry.After(time.Now()) {
					wantMin++
				}
				if s.sweepDeadline(expiry).After(began) {
					wantMax++
				}
			}
			if s.checkServed(c, err) && (reply.(int) < wantMin || reply.(int) > wantMax) {
				s.t.Errorf("%v has %d of the hashes with one field, %s; want %d to %d", c, reply, s.formatFaultOffset(began), wantMin, wantMax)
			}
		}
		for i := range nodes {
			// Read at each node just before and just after each expiry.
			earlyConn, lateConn := s.dial(i), s.dial(i)
			for c, offset := range map[*conn]time.Duration{earlyConn: -7*time.Millisecond - 4*s.delay, lateConn: time.Microsecond} {
				s.clients.Go(func() {
					for _, expiry := range expiries {
						if readAt := expiry.Add(offset); time.Now().Before(readAt) {
							sleepUntil(readAt)
							checkFields(c)
						}
					}
				})
			}
		}
		countConn := s.dial(s.survivors()[0])
		s.every(callInterval, func() { checkHashCount(countConn) })
		s.runFault()
		sleepUntil(s.sweepDeadline(expiries[fields-1]))
		s.finish()
		for i := range nodes {
			c := s.dial(i)
			if fieldCount, hashCount := s.mustDo(c, "HLEN", s.key), s.mustDo(c, existsCommand...); fieldCount != 1 || hashCount != 0 {
				s.t.Errorf("at the end %v has %v fields and %v hashes with one field, want 1 and 0", c, fieldCount, hashCount)
			}
		}
		// Commands ignore a hash whose fields have all expired. A get with AnyType finds it until the leader has removed it.
		for f := range fields {
			get := &flotillav1.Get{Key: fmt.Append(nil, s.key, f), AnyType: true}
			r, err := flotillav1.NewKVClient(s.Conn(0)).Do(s.t.Context(), &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: get}}}})
			if err != nil || len(r.Results) != 1 || r.Results[0].Status != flotillav1.Result_ABSENT {
				s.t.Errorf("at the end a get of %s returns %v and %v, want that it is no longer stored", get.Key, r, err)
			}
		}
	})
}
