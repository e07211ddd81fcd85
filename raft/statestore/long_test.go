//go:build long

package statestore

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// Records can be very large, because a transaction that has locked its keys keeps all of its values in one record.
func TestLongSnapshotOfAVeryLargeRecord(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		a, b := s.Replica(key(2, 1)), s.Replica(key(2, 2))
		put(t, a, 40, "intent="+strings.Repeat("v", limits.RequestBytesMax))
		copyTo(t, a, b)
		if value, _, err := b.Get([]byte("intent")); len(value) != limits.RequestBytesMax {
			t.Errorf("the copied record has %d bytes (error: %v), want RequestBytesMax", len(value), err)
		}
	})
}

// The quick targets of the Makefile limit the number of cases that a test tries. These wrappers have names that
// begin with TestLong, so that "make ci" runs the same tests with more cases.

func TestLongModelAgreesWithPebble(t *testing.T) { TestModelAgreesWithPebble(t) }

func TestLongScrubOfEachBlock(t *testing.T) { TestScrubOfEachBlock(t) }

func TestLongDamageOfEachBlock(t *testing.T) { TestDamageOfEachBlock(t) }

// With this seed, a repair often replaces the damaged values just after Pebble has chosen to rewrite their file.
func TestLongARepairOvertakesARewrite(t *testing.T) {
	const seed = 44
	for range 150 {
		blobSweepTest(t, seed, func(w *sweepRig) {
			blocks := w.blocks()
			w.close()
			w.damage(blocks[seed%len(blocks)])
			w.open()
			if w.rng.IntN(2) == 0 {
				w.step(w.ids.list())
			}
			w.check(false /* isLocated */)
			w.heal()
		})
	}
}
