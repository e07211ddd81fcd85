package sim

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

var (
	firstFlag = flag.Uint64("first", 1, "the first `seed` of TestSeeds")
	seedsFlag = flag.Int("seeds", 0, "how many seeds TestSeeds runs; 0 means a default that fits into a test run")

	rewriteFlag = flag.Bool("rewrite", false, "store the current trace hashes in testdata")
)

// TestSeeds runs seeds in ascending order and stops at the first violation.
func TestSeeds(t *testing.T) {
	if total := runSeeds(t, Options{}, "make sim"); total.Compared == 0 {
		t.Error("no replicas were compared")
	}
}

// TestSmallSeeds is like TestSeeds, with runs that consist mostly of transactions.
func TestSmallSeeds(t *testing.T) {
	total := runSeeds(t, Options{Transactions: true}, "make sim ONLY=transactions")
	if total.Steps == 0 || total.Aimed == 0 || total.Nearby == 0 {
		t.Errorf("got %d transaction steps, %d aimed faults and %d local reads, want some of each",
			total.Steps, total.Aimed, total.Nearby)
	}
	if total.LeadersFound == 0 {
		t.Error("no router has found a leader while its calls waited for a silent node")
	}
	if total.RefusedInFrames == 0 || total.Framed < 2*total.RefusedInFrames {
		t.Errorf("%d of %d commands in frames were refused, want at least one and at most half", total.RefusedInFrames, total.Framed)
	}
}

// TestRaces is like TestSeeds, with runs in which programs and plain writes use the same
// keys.
func TestRaces(t *testing.T) {
	total := runSeeds(t, Options{Races: true}, "make sim ONLY=races")
	if total.Raced == 0 || total.RefusedInFrames == 0 || total.Snapshots == 0 {
		t.Errorf("got %d racers, %d refusals in frames and %d snapshots, want some of each",
			total.Raced, total.RefusedInFrames, total.Snapshots)
	}
}

// TestProgramsMeetLocks is like TestSeeds, with runs in which read-only programs use the keys of transactions.
func TestProgramsMeetLocks(t *testing.T) {
	reads := runSeeds(t, Options{Reads: true}, "make sim ONLY=reads").Reads
	if reads.Locked == 0 || reads.NeedsGroups == 0 || reads.ResumedAfterMove == 0 {
		t.Errorf("want reads that find a lock, need other groups, and resume after their shard has moved: %+v", reads)
	}
}

// TestMergedPages is like TestSeeds, with runs that serve merged pages of scans.
func TestMergedPages(t *testing.T) {
	total := runSeeds(t, Options{Scans: true}, "make sim ONLY=scans")
	if total.Merged < 100 || total.MergedKeys < total.Merged || total.Moved == 0 || total.Snapshots == 0 {
		t.Errorf("want many merged pages with keys, and some moves and snapshots: %+v", total)
	}
}

func TestViews(t *testing.T) {
	total := runSeeds(t, Options{Views: true}, "make sim ONLY=views")
	if total.Views < 10 || slices.Contains([]int{total.RebuiltViews, total.CheckedReads, total.Seats, total.Moved, total.Crashes}, 0) {
		t.Errorf("want many views, and some rebuilt ones, checked reads, seats, moves and crashes: %+v", total)
	}
	// In these runs, a spare applies entries from both sides of a cut at once.
	for _, seed := range []uint64{25, 78, 122} {
		if r := Run(Options{Seed: seed, Views: true}); r.Violation != nil {
			t.Errorf("seed %d: violation: %v\nreplay: make sim ONLY=views SEED=%d", seed, r.Violation, seed)
		}
	}
}

func TestShared(t *testing.T) {
	total := runSeeds(t, Options{Shared: true}, "make sim ONLY=shared")
	if total.Turns < 20 || slices.Contains([]int{total.Bundles.Writes, total.Views, total.Backups, total.Crashes}, 0) {
		t.Errorf("want many shared transactions that follow each other, and some bundles, views, backups and crashes: %+v", total)
	}
}

// TestUnreadable is like TestSeeds, with runs in which parts of the states become
// unreadable.
func TestUnreadable(t *testing.T) {
	total := runSeeds(t, Options{Unreadable: true}, "make sim ONLY=unreadable")
	requiredCounts := []int{total.AllDamaged, total.Halts, total.Patched, total.Replaced}
	// Require the rarer events only if there were enough seeds.
	if total.Unreadable > 200 {
		requiredCounts = append(requiredCounts, total.PatchedBySeveral, total.RepairCrashes, total.Outvoted, total.Moved, total.Backups)
	}
	if slices.Contains(requiredCounts, 0) {
		t.Errorf("some kind of damage or repair has not occurred: %+v", total)
	}
}

// TestRareUnreadableSeeds replays seeds that were reported to fail. In 451, the replica that the operator trusts falls
// behind before the dispute is decided. In 1308, the replicas of a group stop at different indexes.
func TestRareUnreadableSeeds(t *testing.T) {
	for _, seed := range []uint64{451, 1308} {
		if r := Run(Options{Seed: seed, Unreadable: true}); r.Violation != nil {
			t.Errorf("seed %d: violation: %v\nreplay: make sim ONLY=unreadable SEED=%d", seed, r.Violation, seed)
		}
	}
}

func runSeeds(t *testing.T, o Options, replayCommand string) (total Counts) {
	seeds := cmp.Or(*seedsFlag, size.Choose(t, 10, 100))
	for seed := *firstFlag; seed < *firstFlag+uint64(seeds); seed++ {
		o.Seed = seed
		r := Run(o)
		total.Add(r.Counts)
		if r.Violation != nil {
			t.Fatalf("seed %d: violation: %v\nreplay: %s SEED=%d", seed, r.Violation, replayCommand, seed)
		}
	}
	t.Logf("%d seeds: %+v", seeds, total)
	return total
}

// hashesFile holds the trace hashes of the first seeds. If the simulated code changes its
// behaviour, update them with -rewrite.
const hashesFile = "testdata/hashes"

// TestSameSeedSameTrace checks that a seed produces the same run twice in one process,
// and on every machine.
func TestSameSeedSameTrace(t *testing.T) {
	var lines strings.Builder
	for seed := uint64(1); seed <= 10; seed++ {
		a, b := Run(Options{Seed: seed}), Run(Options{Seed: seed})
		if a.Hash != b.Hash {
			t.Errorf("two runs of seed %d have the trace hashes %016x and %016x, want equal ones", seed, a.Hash, b.Hash)
		}
		fmt.Fprintf(&lines, "%d %016x\n", seed, a.Hash)
	}
	if *rewriteFlag {
		if err := os.WriteFile(hashesFile, []byte(lines.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	stored, err := os.ReadFile(hashesFile)
	if err != nil {
		t.Fatal(err)
	}
	if got := lines.String(); got != string(stored) {
		t.Errorf("%s has\n%sbut the seeds gave\n%sIf this change of behaviour is intended, store the new hashes: go test ./tests/sim -run SameSeed -rewrite", hashesFile, stored, got)
	}
}
