package backup

import "slices"

// OutdatedRecords returns the records (backups and increments of an archive) that retention may delete, because they are not
// needed to restore the given moment or any later one. All records must belong to one cluster.
//
// A large value is stored in pages, and is broken if one is lost. Earlier backups may have its only intact copy. So a backup
// with a broken value replaces none of them, and nothing is outdated until a later backup shows that the value is gone.
func OutdatedRecords(records []*Record, moment int64) (outdated []*Record) {
	// base is the latest whole backup at or before the moment.
	var base *Record
	for _, r := range records {
		if r.IsWhole() && !r.hasBrokenValues() && r.Cut <= moment && (base == nil || r.Cut > base.Cut) {
			base = r
		}
	}
	if base == nil || stillHasBrokenValues(records) {
		return nil
	}
	for _, r := range records {
		if r.Cut < base.Cut && !slices.ContainsFunc(r.Groups, func(g Group) bool { return goesBeyond(&g, base) }) {
			outdated = append(outdated, r)
		}
	}
	return outdated
}

// stillHasBrokenValues reports whether the latest whole backup, or a record after it, has a value that lacks a page.
func stillHasBrokenValues(records []*Record) bool {
	latestCut := int64(0)
	for _, r := range records {
		if r.IsWhole() {
			latestCut = max(latestCut, r.Cut)
		}
	}
	return slices.ContainsFunc(records, func(r *Record) bool { return r.Cut >= latestCut && r.hasBrokenValues() })
}

// goesBeyond reports whether g has later log entries than the same group has in base, which is a whole backup. An
// archive that ran concurrently with that backup may continue from those entries.
func goesBeyond(g *Group, base *Record) bool {
	baseGroup, ok := base.group(g.ID)
	return ok && g.Last > baseGroup.Last
}

// Join merges consecutive archive records into one equivalent record. It returns nil if there are fewer than two, if
// one has a state, or if they are not contiguous.
func Join(records []*Record) *Record {
	if len(records) < 2 {
		return nil
	}
	joined := *records[len(records)-1]
	joined.Began = records[0].Began
	joined.Bytes = 0
	joined.Stored = 0
	joined.Groups = slices.Clone(records[0].Groups)
	for i := range joined.Groups {
		joined.Groups[i].Log = slices.Clone(joined.Groups[i].Log)
	}
	joined.ClockSamples = nil
	var previous *Record
	for n, r := range records {
		joined.ClockSamples = append(joined.ClockSamples, r.ClockSamples...)
		if step := r.clockSample(previous); n < len(records)-1 && step.mustBeKept() {
			joined.ClockSamples = append(joined.ClockSamples, step)
		}
		previous = r
		if !sameGroups(r.Groups, joined.Groups) {
			return nil
		}
		joined.Bytes += r.Bytes
		joined.Stored += r.Stored
		for i, g := range r.Groups {
			joinedGroup := &joined.Groups[i]
			switch {
			case g.State.Bytes > 0, n > 0 && g.After != joinedGroup.Last:
				return nil
			case n > 0:
				joinedGroup.Log = append(joinedGroup.Log, g.Log...)
				joinedGroup.Last = g.Last
				joinedGroup.LastTerm = g.LastTerm
				joinedGroup.Ended = g.Ended
				joinedGroup.Over = g.Over
			}
		}
	}
	return &joined
}

// SplitIntoRuns splits records into consecutive runs with the same groups, as Join requires.
func SplitIntoRuns(records []*Record) (runs [][]*Record) {
	for i, r := range records {
		if i == 0 || !sameGroups(r.Groups, records[i-1].Groups) {
			runs = append(runs, nil)
		}
		runs[len(runs)-1] = append(runs[len(runs)-1], r)
	}
	return runs
}

func sameGroups(a, b []Group) bool {
	return slices.EqualFunc(a, b, func(a, b Group) bool { return a.ID == b.ID })
}
