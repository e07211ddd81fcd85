package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// This file records the progress of the checks for damage. Its commands and records need feature level 5. All times
// are Unix milliseconds.

// Checks summarises the checks of the whole cluster.
type Checks struct {
	// Since is when the checks began, or when their period was last changed.
	Since int64
	// The field Verified is a time after which every file has been read and every replica compared at least once, or 0.
	Verified int64
	// The field Found counts all findings of damage so far, and the field Repaired counts all repairs.
	Found, Repaired uint64
	// Findings holds the latest findingsKept findings, oldest first.
	Findings []Finding
}

// Pass is a comparison of all records of a group, in the order of their keys.
type Pass struct {
	Group raft.GroupID
	Began int64
	// Next is the key at which the pass continues. All replicas were equal for the keys before it.
	Next string
	// Bytes is the size of the records before Next.
	Bytes int64
}

// Comparison is what the config group remembers about the comparisons of a group.
type Comparison struct {
	// Pass is the pass in progress, unless its Next is empty.
	Pass
	// The field Verified is when the last complete pass began, and Size is how many bytes it compared.
	Verified, Size int64
	// The field Disputed is the time of the last dispute, in which the replicas differed and no majority of them
	// agreed. It is reset to 0 when a pass that began after the dispute is complete.
	Disputed int64
	// Shards has the shards with disputed records, in ascending order. It is empty if any shard may be affected.
	Shards []uint64
}

// ReportPasses records the progress of comparisons. Its result is nil. A pass with an empty Next is complete.
type ReportPasses struct {
	Passes []Pass
	// The field Verified is the new value for Checks.Verified. It is ignored unless it is later than the stored value.
	Verified int64
}

// ReportDispute records that the replicas of a group differ, and that no majority of them agrees. Its result is nil.
type ReportDispute struct {
	Group  raft.GroupID
	Shards []uint64
}

func (ReportPasses) tag() byte  { return tagReportPasses }
func (ReportDispute) tag() byte { return tagReportDispute }

// Comparison returns the record of a group, which is empty before its first comparison.
func (s *State) Comparison(group raft.GroupID) Comparison {
	c, _ := Find(s.Comparisons, group)
	c.Group = group
	return c
}

// OldestComparison returns the record of the group that has waited longest for a complete pass.
func (s *State) OldestComparison() (oldest Comparison) {
	for i, g := range s.Groups {
		if c := s.Comparison(g.ID); i == 0 || c.Verified < oldest.Verified {
			oldest = c
		}
	}
	return oldest
}

// changeChecks returns the summary so that the caller can modify it.
func (d *draft) changeChecks() *Checks {
	d.touched[recordKey{kind: recordChecks}] = true
	if d.Checks.Since == 0 {
		d.Checks.Since = max(1, d.Time)
	}
	return &d.Checks
}

func (d *draft) reportPasses(c ReportPasses) {
	checks := d.changeChecks()
	checks.Verified = max(checks.Verified, min(c.Verified, d.Time))
	for _, p := range c.Passes {
		r := d.Comparison(p.Group)
		p.Began = min(p.Began, d.Time)
		if _, exists := d.Group(p.Group); !exists || p.Began <= r.Verified {
			continue
		}
		r.Pass = p
		if p.Next == "" {
			r.Verified = p.Began
			r.Size = p.Bytes
		}
		if r.Verified > r.Disputed {
			r.Disputed = 0
			r.Shards = nil
		}
		put(d, &d.Comparisons, r)
	}
}

func (d *draft) reportDispute(c ReportDispute) {
	if _, exists := d.Group(c.Group); !exists {
		return
	}
	r := d.Comparison(c.Group)
	wasAnyShard := r.Disputed != 0 && len(r.Shards) == 0
	anyShard := len(c.Shards) == 0 || wasAnyShard
	r.Disputed = d.Time
	shards := slices.DeleteFunc(slices.Concat(r.Shards, c.Shards), func(shard uint64) bool { return anyShard || shard >= uint64(len(d.Shards)) })
	r.Shards = slices.Compact(slices.Sorted(slices.Values(shards)))
	put(d, &d.Comparisons, r)
}

// setChecksBack corrects the times that lie in the future because the clocks were ahead; see setTime. Otherwise no
// new pass would count until the clocks had reached those times.
func (d *draft) setChecksBack(aheadMs int64) {
	correct := func(times ...*int64) {
		for _, timestamp := range times {
			if *timestamp > d.Time {
				*timestamp = max(1, *timestamp-aheadMs)
			}
		}
	}
	for _, r := range slices.Clone(d.Comparisons) {
		correct(&r.Began, &r.Verified, &r.Disputed)
		put(d, &d.Comparisons, r)
	}
	if d.Checks.Since != 0 {
		checks := d.changeChecks()
		correct(&checks.Since, &checks.Verified)
	}
}
