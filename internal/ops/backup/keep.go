package backup

import "slices"

// Outdated returns the records that are not needed to restore the given moment or any later one. All records must
// belong to one cluster.
func Outdated(records []*Record, moment int64) (outdated []*Record) {
	// base is the latest whole backup at or before the moment.
	var base *Record
	for _, r := range records {
		if r.IsWhole() && r.Cut <= moment && (base == nil || r.Cut > base.Cut) {
			base = r
		}
	}
	if base == nil {
		return nil
	}
	for _, r := range records {
		if r.Cut < base.Cut && !slices.ContainsFunc(r.Groups, func(g Group) bool { return goesBeyond(&g, base) }) {
			outdated = append(outdated, r)
		}
	}
	return outdated
}

// goesBeyond reports whether g has log entries after the end of base. An archive that ran concurrently with that backup
// may continue from them.
func goesBeyond(g *Group, base *Record) bool {
	has, there := base.group(g.ID)
	return there && g.Last > has.Last
}

// Join merges consecutive archive records into one equivalent record. It returns nil if there are fewer than two, if
// one has a state, or if they are not contiguous.
func Join(records []*Record) *Record {
	if len(records) < 2 {
		return nil
	}
	last := *records[len(records)-1]
	last.Began = records[0].Began
	last.Bytes = 0
	last.Stored = 0
	last.Groups = slices.Clone(records[0].Groups)
	for i := range last.Groups {
		last.Groups[i].Log = slices.Clone(last.Groups[i].Log)
	}
	last.Steps = nil
	var before *Record
	for n, r := range records {
		last.Steps = append(last.Steps, r.Steps...)
		if own := r.step(before); n < len(records)-1 && own.matters() {
			last.Steps = append(last.Steps, own)
		}
		before = r
		if !sameGroups(r.Groups, last.Groups) {
			return nil
		}
		last.Bytes += r.Bytes
		last.Stored += r.Stored
		for i, g := range r.Groups {
			to := &last.Groups[i]
			switch {
			case g.State.Bytes > 0 || n > 0 && g.After != to.Last:
				return nil
			case n > 0:
				to.Log = append(to.Log, g.Log...)
				to.Last = g.Last
				to.LastTerm = g.LastTerm
				to.Ended = g.Ended
				to.Over = g.Over
			}
		}
	}
	return &last
}

// Runs splits records into consecutive runs with the same groups, as Join requires.
func Runs(records []*Record) (runs [][]*Record) {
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
