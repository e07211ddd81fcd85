package statestore

import (
	"os"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

func TestScrubFindsColdDamageOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := newDamageRig(t, protocol.Level5)
		d.options.ScrubEvery = time.Minute
		s := openTest(t, d.options)
		defer closeTest(t, s)
		expect := func(replicas, files int) {
			t.Helper()
			time.Sleep(2*time.Minute + time.Second)
			if len(s.Damaged()) != replicas || len(s.DamagedFiles()) != files || len(d.fatal) > 0 {
				t.Fatalf("damaged are %v and %v, with %d fatal errors", s.Damaged(), s.DamagedFiles(), len(d.fatal))
			}
		}
		expect(0, 0)
		d.flip(2, 50)
		expect(1, 0)
		d.must(d.receive(s.Replica(key(2, 1))).Finish())
		expect(0, 0)
	})
}

func TestScrubContinuesAfterARestart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := newDamageRig(t, protocol.Level5)
		d.options.ScrubEvery = time.Hour
		s := openTest(t, d.options)
		putRows(t, s.Replica(key(5, 1)))
		closeTest(t, s)
		var done uint64
		for range 2 {
			s = openTest(t, d.options)
			time.Sleep(2 * scrubFirstPause)
			closeTest(t, s)
			at := s.engine.(*pebbleEngine).scrubber.at
			if at.done <= done {
				t.Fatalf("at %+v after file %d", at, done)
			}
			done = at.done
		}
	})
}

// Whichever block of keys is damaged, the scrubber finds it. If it marks a replica, a snapshot removes the damage.
func TestScrubOfEachBlock(t *testing.T) {
	for at := 100; at < 300_000; at += size.Of(t, 100_000, 8_000) {
		d := newDamageRig(t, protocol.Level5)
		text, err := os.ReadFile(d.table)
		d.must(err)
		text[at] ^= 1
		d.must(os.WriteFile(d.table, text, 0o600))
		s := openTest(t, d.options)
		s.engine.(*pebbleEngine).scrubber.step()
		if len(s.Damaged())+len(s.DamagedFiles()) != 1 {
			t.Fatalf("byte %d: damaged are %v and %v", at, s.Damaged(), s.DamagedFiles())
		}
		for _, id := range s.Damaged() {
			d.must(d.receive(s.Replica(id)).Finish())
			d.must(d.compact(s))
		}
		closeTest(t, s)
	}
}
