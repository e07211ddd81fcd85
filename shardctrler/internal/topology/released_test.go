package topology

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// The sums of a released level come from that release, and never from this source. To take one:
//
//  1. Unpack the release's commit with git archive. Package tests/internal/releases lists the commits.
//  2. There, delete the tests of this package. Copy in history_test.go, the files history_levelN_test.go up to the
//     release's level, and history_scripts_test.go if the sum is that of a script.
//  3. Add a test that prints the result of history.sum or sumOfScript, with the arguments that this file passes.

// releasedSums holds the hashes of three histories for each feature level, as the first release of that level
// computes them.
var releasedSums = map[uint32][]uint64{
	1: {0xf30a00a8077a8364, 0x6a377b5afc7d1080, 0xb6c5d994ae67d3cc}, // 0.1.0
	2: {0x3631df92924d1e31, 0x887a022af304f8b0, 0x942d944bb4990fb2}, // 0.2.0
	3: {0x3fdce1cd68645e37, 0x80055b58a7c83d31, 0xa32f4048fd78dec1}, // 0.3.0
	4: {0x2d505d21d6318d66, 0xfa3cd3411cc9a813, 0xca496c9bb670acdd}, // 0.4.0
	5: {0x143deb8532cc7207, 0x7e6b3154773c3ef4, 0xa31b397af431ef53}, // 0.5.0
	6: {0x409a8397c6c3bcba, 0xdc8a39e7a62100f9, 0x8f4fe24259c0b317}, // 0.6.0
	7: {0x9847999119b8238b, 0xb9cf5ba57b9a3d2a, 0x95fd44e26d37c28c}, // 0.7.0
	8: {0x6210d67b5d954b69, 0x2bb599aaf94b1a79, 0xfd6d70c8f11ca5bc}, // 0.8.0
	9: {0x7002973fbe633cfe, 0x843b116cba694706, 0x3e537e77a6325f27}, // 0.9.0; these may change until it is released
}

// furtherHistories also draw the commands that the histories above leave out. Each uses the draws of its own row and of
// all earlier rows. A new command, operation or setting belongs in the draws of the level that is not released yet.
var furtherHistories = []struct {
	level uint32
	draw  draw
	sums  []uint64
}{
	{6, drawLevel6, []uint64{0x15f58176deb7e3b9, 0x3ad9cb0dfbac559a, 0x79156b011a0ccfb8}}, // 0.6.0
	{7, drawLevel7, []uint64{0x63b7f97029210dcf, 0x2bd441a225d53638, 0xa174e2a434fa3ee7}}, // 0.7.0
	{8, drawLevel8, []uint64{0x2dc61573f5ccfdaf, 0xb7c54510a14ae6ec, 0x72fed8e8d663358f}}, // 0.8.0
	{9, drawLevel9, []uint64{0x8b5f712fe653608a, 0x9e5804ff4ce65387, 0x1816f811e0abaa83}}, // 0.9.0; these may change until it is released
}

// releasedScripts holds the hashes of the scripted histories, as release 0.7.0 computes them unless a row names another.
var releasedScripts = []struct {
	name  string
	level uint32
	run   func(*script)
	sum   uint64
}{
	{"many nodes", 7, scriptOfManyNodes, 0xd7bc39492e430dc6},
	{"old moves", 7, scriptOfOldMoves, 0xbad114e896f9201f},
	{"many moves", 5, scriptOfManyMoves, 0x6446b13661101adf},
	{"many moves", 7, scriptOfManyMoves, 0x1ead0721ffba8a05},
	{"interrupted moves", 6, scriptOfInterruptedMoves, 0xe2af9a5ba25ef281},
	{"interrupted moves", 7, scriptOfInterruptedMoves, 0xa727370830b6b86f},
	{"lost shards", 7, scriptOfLostShards, 0x6ef43c65fc56b5ac},
	{"floods", 7, scriptOfFloods, 0x4a100f2e5c660a64},
	{"bounds", 7, scriptOfBounds, 0x65d747fadc243dd7},
	{"maintenance", 7, scriptOfMaintenance, 0xed1a4247f49533cb},
	{"stand-ins", 7, scriptOfStandIns, 0xe9313889c0cc2112},
	{"zones", 7, scriptOfZones, 0x2f89c6bd4803781c},
	{"largest groups", 8, scriptOfLargestGroups, 0x6c6e468f79b2320b}, // 0.8.0
}

// Releases must also store the same records at the limits of the state, and in cases that are too rare to be drawn.
func TestRecordsOfAReleaseInRareCases(t *testing.T) {
	for _, row := range releasedScripts {
		if got := sumOfScript(t, row.level, row.run); got != row.sum {
			t.Errorf("the script %q at level %d stores other records than its release: %#x, want %#x", row.name, row.level, got, row.sum)
		}
	}
}

// Nodes of different releases form one config group, so the same log must store the same records in every release,
// byte for byte. Each kind of command, operation and setting must take effect in one of the histories.
func TestRecordsOfARelease(t *testing.T) {
	unpinned, settings := allKinds(), make(map[string]bool)
	observe := func(e appliedEntry) {
		for _, c := range e.effectiveCommands() {
			unpinned.deleteApplied(c, e)
			if set, isSet := c.(Set); isSet && e.after.Policy != e.before.Policy {
				settings[set.Name] = true
			}
		}
	}
	check := func(name string, h history, want uint64) {
		if got := h.sum(t, observe); got != want {
			t.Errorf("%s %d at level %d stores other records than release %s: %#x, want %#x", name, h.seed, h.level, protocol.Release(h.level), got, want)
		}
	}
	for level := uint32(protocol.Level1); level <= protocol.Highest; level++ {
		if len(releasedSums[level]) == 0 {
			t.Errorf("the sums of level %d are not recorded", level)
		}
		for seed, want := range releasedSums[level] {
			check("history", history{seed: uint64(seed), level: level}, want)
		}
	}
	var draws []draw
	for _, row := range furtherHistories {
		draws = append(draws, row.draw)
		for seed, want := range row.sums {
			check("further history", history{seed: uint64(seed), level: row.level, furtherDraws: draws}, want)
		}
	}
	if furtherHistories[len(furtherHistories)-1].level != protocol.Highest {
		t.Errorf("furtherHistories has no row for level %d", protocol.Highest)
	}
	for _, name := range slices.Sorted(maps.Values(unpinned)) {
		t.Errorf("%s takes effect in no pinned history: draw it in history_level%d_test.go", name, protocol.Highest)
	}
	if want := countSettings(t); len(settings) != want {
		t.Errorf("there are %d settings, and pinned histories change only %v: draw the others in history_level%d_test.go",
			want, slices.Sorted(maps.Keys(settings)), protocol.Highest)
	}
}

// countSettings counts the constants that name settings.
func countSettings(t *testing.T) int {
	source, err := os.ReadFile("settings.go")
	if err != nil {
		t.Fatal(err)
	}
	return len(regexp.MustCompile(`(?m)^(\t|const )Setting\w+ += `).FindAll(source, -1))
}

// entryKind identifies a kind of command, or of operation.
type entryKind struct {
	tag         byte
	isOperation bool
}

// entryKinds is a set of kinds, each with its description.
type entryKinds map[entryKind]string

// allKinds asks the codec which tags it knows, so that nobody has to keep a list.
func allKinds() entryKinds {
	kinds := make(entryKinds)
	for i := range 256 {
		tag := byte(i)
		if c := (&codec{reading: true}).command(tag, nil); c != nil {
			kinds[entryKind{tag: tag}] = fmt.Sprintf("the command %T (tag %d)", c, tag)
		}
		if b := (&codec{reading: true}).body(tag, nil); b != nil {
			kinds[entryKind{tag: tag, isOperation: true}] = fmt.Sprintf("the operation %T (tag %d)", b, tag)
		}
	}
	return kinds
}

// deleteApplied deletes the kinds of a command that has taken effect in an entry, and of its operations.
func (kinds entryKinds) deleteApplied(c Command, e appliedEntry) {
	delete(kinds, entryKind{tag: c.tag()})
	if commit, isCommit := c.(Commit); isCommit {
		for i, refusal := range e.answers[0].(Committed).Refused {
			if refusal == nil {
				delete(kinds, entryKind{tag: commit.Operations[i].Body.tag(), isOperation: true})
			}
		}
	}
	// An order may create an operation that no Commit can contain.
	for _, o := range e.after.Operations {
		delete(kinds, entryKind{tag: o.Body.tag(), isOperation: true})
	}
}

// effectiveCommands returns the command of an entry and those that it contains, if it has taken effect. It returns none
// if the effect may be due to another command, or to a corrected clock.
func (e appliedEntry) effectiveCommands() (commands []Command) {
	if _, isRefused := e.answers[0].(error); isRefused || !e.hasEffect || len(e.commands) > 1 || e.after.Time < e.before.Time {
		return nil
	}
	for c, _ := DecodeCommand(e.commands[0]); c != nil; c = innerOrder(c) {
		commands = append(commands, c)
	}
	return commands
}

// innerOrder returns the command that another one contains, or nil.
func innerOrder(c Command) Command {
	switch c := c.(type) {
	case UserOrder:
		return c.Order
	case Once:
		return c.Order
	}
	return nil
}
