package backup

import "slices"

// Outdated returns the records that are not needed to go back to a moment or any later one. All are of one cluster.
func Outdated(records []*Record, moment int64) (outdated []*Record) {
	var base *Record // the latest backup that is not later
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

// goesBeyond reports whether a part of a log has entries that a backup lacks. An archive beside it may continue from there.
func goesBeyond(g *Group, base *Record) bool {
	has, there := base.group(g.ID)
	return there && g.Last > has.Last
}

// Join returns one record that does what an archive's records without states do together, each of which continues the
// one before. It returns nil if they do not fit together.
func Join(records []*Record) *Record {
	if len(records) < 2 {
		return nil
	}
	last := *records[len(records)-1]
	last.Began, last.Bytes, last.Stored, last.Groups = records[0].Began, 0, 0, slices.Clone(records[0].Groups)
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
				to.Log, to.Last, to.LastTerm = append(to.Log, g.Log...), g.Last, g.LastTerm
				to.Ended, to.Over = g.Ended, g.Over
			}
		}
	}
	return &last
}

// Runs splits records into those that Join can join.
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
