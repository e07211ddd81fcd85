package multiraft

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
)

func newLogUse(group raft.GroupID, first, last, durable, needed, pinned raft.Index, bytes int64) logUse {
	return logUse{key: raft.ReplicaKey{Group: group, Replica: 1}, first: first, last: last, durable: durable, needed: needed, pinned: pinned, bytes: bytes}
}

func TestWhatTheLogKeeps(t *testing.T) {
	// none is the last index plus 1. As the first entry that is needed or pinned, it means that nothing has to be kept.
	const none = 101
	// The arguments of newLogUse are: group, first, last, durable, needed, pinned, bytes. The budget is in bytes. The
	// field want maps each group to the last entry that is deleted.
	tests := []struct {
		name       string
		uses       []logUse
		budget     int64
		want       map[raft.GroupID]raft.Index
		overBudget bool
	}{
		{"all flushed entries are compacted", []logUse{newLogUse(2, 1, 100, 60, none, none, 1000)}, 1000, map[raft.GroupID]raft.Index{2: 60}, false},
		{"unflushed entries stay, even over budget", []logUse{newLogUse(2, 1, 100, 0, none, none, 1000)}, 10, nil, true},
		{"entries that a lagging member needs stay", []logUse{newLogUse(2, 1, 100, 60, 31, none, 1000)}, 1000, map[raft.GroupID]raft.Index{2: 30}, false},
		{"over budget, the largest log is compacted first",
			[]logUse{newLogUse(2, 1, 100, 90, 11, none, 1000), newLogUse(3, 1, 100, 90, 11, none, 2000)}, 1500,
			map[raft.GroupID]raft.Index{2: 10, 3: 90}, false},
		{"entries after a snapshot that is being sent always stay", []logUse{newLogUse(2, 1, 100, 90, 11, 51, 1000)}, 1, map[raft.GroupID]raft.Index{2: 50}, true},
		{"a compacted log is not compacted again", []logUse{newLogUse(2, 61, 100, 60, none, none, 400)}, 1000, nil, false},
		{"an empty log", []logUse{newLogUse(2, 101, 100, 100, none, none, 10)}, 1000, nil, false},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			compactions, overBudget := planCompactions(test.uses, test.budget, 0 /* archiveBudget */)
			got := map[raft.GroupID]raft.Index{}
			for _, c := range compactions {
				got[c.key.Group] = c.through
			}
			if overBudget != test.overBudget || len(got) != len(test.want) {
				t.Fatalf("compacted through %v with overBudget %v, want %v with overBudget %v", got, overBudget, test.want, test.overBudget)
			}
			for g, through := range test.want {
				if got[g] != through {
					t.Errorf("group %d is compacted through %d, want %d", g, got[g], through)
				}
			}
		})
	}
}

// TestTheLogThatArchivesNeed checks that the log kept for archives has its own limit, and does not use up the budget
// for members.
func TestTheLogThatArchivesNeed(t *testing.T) {
	withArchive := func(u logUse, from raft.Index) logUse {
		u.archive = from
		return u
	}
	// Each log has the entries 1 to 100, of which 90 are flushed, and an archive needs them from 41 on. The small log
	// has 1000 bytes and the large one 3000. The third log is small too, and a lagging member needs it from 31 on.
	small, large := withArchive(newLogUse(2, 1, 100, 90, 101, 101, 1000), 41), withArchive(newLogUse(3, 1, 100, 90, 101, 101, 3000), 41)
	lagging := withArchive(newLogUse(2, 1, 100, 90, 31, 101, 1000), 41)
	tests := []struct {
		name                  string
		uses                  []logUse
		budget, archiveBudget int64
		// want maps each group to the last entry that is deleted.
		want map[raft.GroupID]raft.Index
	}{
		{"entries that an archive needs stay", []logUse{small, large}, 1000, 2000, map[raft.GroupID]raft.Index{2: 40, 3: 40}},
		{"over the archives' budget, the largest log is compacted first", []logUse{small, large}, 1000, 1999, map[raft.GroupID]raft.Index{2: 40, 3: 90}},
		{"without a budget for archives, nothing stays for them", []logUse{small, large}, 1000, 0, map[raft.GroupID]raft.Index{2: 90, 3: 90}},
		{"a member needs more entries than the archive", []logUse{lagging}, 1000, 0, map[raft.GroupID]raft.Index{2: 30}},
		{"entries stay for an archive although the members' budget is exceeded", []logUse{lagging}, 100, 1000, map[raft.GroupID]raft.Index{2: 40}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			compactions, overBudget := planCompactions(test.uses, test.budget, test.archiveBudget)
			got := map[raft.GroupID]raft.Index{}
			for _, c := range compactions {
				got[c.key.Group] = c.through
			}
			if !maps.Equal(got, test.want) || overBudget {
				t.Errorf("compacted through %v with overBudget %v, want %v within the budget", got, overBudget, test.want)
			}
		})
	}
}

// TestNoCutGoesBehindWhatIsDurableOrPinned checks that every compaction keeps the unflushed entries, and those that a
// follower needs after a snapshot.
func TestNoCutGoesBehindWhatIsDurableOrPinned(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(0, 8).Draw(t, "groups")
		var uses []logUse
		for i := range n {
			first := raft.Index(rapid.IntRange(1, 50).Draw(t, "first"))
			last := first - 1 + raft.Index(rapid.IntRange(0, 100).Draw(t, "entries"))
			uses = append(uses, newLogUse(raft.GroupID(i+2), first, last,
				raft.Index(rapid.IntRange(0, int(last)).Draw(t, "durable")),
				raft.Index(rapid.IntRange(1, int(last)+1).Draw(t, "needed")),
				raft.Index(rapid.IntRange(1, int(last)+1).Draw(t, "pinned")),
				int64(rapid.IntRange(1, 10_000).Draw(t, "bytes"))))
		}
		for i := range uses {
			uses[i].archive = raft.Index(rapid.IntRange(0, int(uses[i].last)).Draw(t, "archive"))
		}
		budget := int64(rapid.IntRange(0, 20_000).Draw(t, "budget"))
		archiveBudget := int64(rapid.IntRange(0, 20_000).Draw(t, "archives"))
		compactions, _ := planCompactions(slices.Clone(uses), budget, archiveBudget)
		for _, c := range compactions {
			u := uses[c.key.Group-2]
			if c.through > u.durable || c.through >= u.pinned {
				t.Fatalf("%+v is compacted through %d, beyond its durable or pinned index", u, c.through)
			}
		}
	})
}
