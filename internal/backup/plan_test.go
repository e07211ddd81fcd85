package backup

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

func onePieceStream(name string) []repository.Stream {
	return []repository.Stream{{Bytes: 1, Pieces: []string{name}}}
}

// backupRecord returns the record of a backup of one group. It has a state, and the log entries in (after, last].
func backupRecord(name string, cut int64, after, last uint64) *Record {
	return &Record{Name: name, Cut: cut, Shards: 4, Groups: []Group{{ID: 2, Index: after + 1, State: onePieceStream(name)[0], After: after, Last: last, Log: onePieceStream(name)}}}
}

// archiveRecord returns a record of an archive. It has only the log entries in (after, last].
func archiveRecord(name string, cut int64, after, last uint64) *Record {
	return &Record{Name: name, Cut: cut, Shards: 4, Groups: []Group{{ID: 2, After: after, Last: last, Log: onePieceStream(name)}}}
}

// sampleRecords returns the records of three backups and an archive. Each stream has one piece, which is named after
// its record.
func sampleRecords() []*Record {
	return []*Record{
		backupRecord("monday", 100, 10, 20),
		archiveRecord("log-1", 110, 20, 30),
		archiveRecord("log-2", 120, 30, 40),
		// This backup was made while the archive was running.
		backupRecord("tuesday", 125, 41, 44),
		archiveRecord("log-3", 130, 40, 50),
		// The archive was down before this backup.
		backupRecord("wednesday", 200, 80, 90),
		archiveRecord("log-4", 210, 90, 95),
	}
}

func TestPlans(t *testing.T) {
	for _, test := range []struct {
		cut int64
		// state names the record that supplies the state. It is empty if the time cannot be restored.
		state string
		log   []string
	}{
		// The first backup's state may be newer than this time.
		{99, "", nil},
		{100, "monday", []string{"monday"}},
		{101, "monday", []string{"monday", "log-1"}},
		{120, "monday", []string{"monday", "log-1", "log-2"}},
		{124, "monday", []string{"monday", "log-1", "log-2", "log-3"}},
		{125, "tuesday", []string{"tuesday"}},
		{126, "tuesday", []string{"log-3"}},
		{150, "", nil},
		{200, "wednesday", []string{"wednesday"}},
		{205, "wednesday", []string{"wednesday", "log-4"}},
		{211, "", nil},
	} {
		p, err := PlanForMoment(sampleRecords(), test.cut)
		if test.state == "" {
			if !errors.Is(err, ErrNotRestorable) {
				t.Errorf("time %d: got the plan %+v and the error %v, want that it cannot be restored", test.cut, p, err)
			}
			continue
		}
		if err != nil {
			t.Errorf("time %d: got the error %v, want a plan", test.cut, err)
			continue
		}
		var got []string
		for _, part := range p.groups[0].Log {
			got = append(got, part.Pieces[0])
		}
		if !slices.Equal(got, test.log) || p.groups[0].State.Pieces[0] != test.state || p.Cut != test.cut {
			t.Errorf("time %d: the plan has the logs %v and the state %v, want %v", test.cut, got, p.groups[0].State.Pieces, test)
		}
	}
}

// TestPlanAfterARecovery covers a group that was recovered from an old replica, and so writes new entries at indexes
// that the archive already has.
func TestPlanAfterARecovery(t *testing.T) {
	p, err := PlanForMoment([]*Record{backupRecord("monday", 100, 10, 20), archiveRecord("lost", 110, 20, 2000), backupRecord("tuesday", 200, 1505, 1520), archiveRecord("new", 210, 1520, 2100)}, 205)
	if err != nil {
		t.Fatal(err)
	}
	if g := p.groups[0]; g.State.Pieces[0] != "tuesday" || len(g.Log) != 2 || g.Log[1].Pieces[0] != "new" {
		t.Errorf("the plan is %+v, want the state of tuesday and the log after it", g)
	}
}

// TestNothingNeededIsOutdated checks that the same times can be restored after the outdated records are deleted.
func TestNothingNeededIsOutdated(t *testing.T) {
	// In this variant log-2 has an earlier cut than tuesday, but its log ends later.
	overlapping := sampleRecords()
	overlapping[2].Cut, overlapping[2].Groups[0].Last, overlapping[4].Groups[0].After = 124, 45, 45
	for _, test := range []struct {
		records  []*Record
		moment   int64
		outdated int
	}{
		// Each case has the earliest moment that must stay restorable, and the expected number of outdated records.
		{sampleRecords(), 90, 0}, {sampleRecords(), 100, 0}, {sampleRecords(), 124, 0}, {sampleRecords(), 125, 3},
		{sampleRecords(), 199, 3}, {sampleRecords(), 200, 5}, {sampleRecords(), 1000, 5},
		{overlapping, 124, 0}, {overlapping, 125, 2}, {overlapping, 199, 2}, {overlapping, 200, 5},
	} {
		outdated, rest := prune(test.records, test.moment)
		if outdated != test.outdated {
			t.Errorf("%d: %d records are outdated, want %d", test.moment, outdated, test.outdated)
		}
		for cut := test.moment; cut < 220; cut++ {
			_, errBefore := PlanForMoment(test.records, cut)
			if _, errAfter := PlanForMoment(rest, cut); (errBefore == nil) != (errAfter == nil) {
				t.Errorf("%d: restoring to %d: got %v after pruning, and %v before", test.moment, cut, errAfter, errBefore)
			}
		}
	}
}

// prune returns the number of outdated records, and the remaining records.
func prune(records []*Record, moment int64) (outdatedCount int, kept []*Record) {
	outdatedRecords := OutdatedRecords(records, moment)
	return len(outdatedRecords), slices.DeleteFunc(slices.Clone(records), func(r *Record) bool { return slices.Contains(outdatedRecords, r) })
}

// TestInterleavedRecords lets an archive and concurrent backups finish in random order. After pruning, the same times
// must be restorable, with no gap in the log.
func TestInterleavedRecords(t *testing.T) {
	for seed := range uint64(500) {
		random := rand.New(rand.NewPCG(seed, 0))
		records, moment := interleavedRecords(random), random.Int64N(100)
		_, rest := prune(records, moment)
		for cut := moment; cut < 110; cut++ {
			_, errBefore := PlanForMoment(records, cut)
			p, errAfter := PlanForMoment(rest, cut)
			if (errBefore == nil) != (errAfter == nil) {
				t.Fatalf("seed %d: restoring to %d: got %v after pruning, and %v before", seed, cut, errAfter, errBefore)
			}
			if errAfter != nil {
				continue
			}
			lastIndex := p.groups[0].Index
			for _, part := range p.groups[0].Log {
				var from, to uint64
				if _, err := fmt.Sscan(part.Pieces[0], &from, &to); err == nil && from <= lastIndex {
					lastIndex = max(lastIndex, to)
				}
			}
			if p.groups[0].Index > uint64(cut) || lastIndex <= uint64(cut) {
				t.Fatalf("seed %d: restoring to %d: the log from %d on ends at %d", seed, cut, p.groups[0].Index, lastIndex)
			}
		}
	}
}

// interleavedRecords returns random records of an archive and of backups. The moment of each log entry equals its
// index. Each log ends shortly after its cut.
func interleavedRecords(random *rand.Rand) (records []*Record) {
	add := func(afterIndex, stateIndex, cut int) (last int) {
		last = cut + 1 + random.IntN(4)
		g := Group{ID: 2, After: uint64(afterIndex), Last: uint64(last), Log: []repository.Stream{{Bytes: 1, Pieces: []string{fmt.Sprint(afterIndex, last)}}}}
		if stateIndex > 0 {
			g.Index, g.State.Bytes = uint64(stateIndex), 1
		}
		records = append(records, &Record{Cut: int64(cut), Groups: []Group{g}})
		return last
	}
	for now := 1; now < 90; now += random.IntN(30) {
		state := now + random.IntN(3)
		now = add(now, state, state+random.IntN(5))
	}
	for now, state := 5, 6; now < 90; {
		now = add(now, state, max(now, state)+random.IntN(6))
		state = 0
		// The archive is down for a while.
		if random.IntN(8) == 0 {
			now += random.IntN(10)
			state = now
		}
	}
	slices.SortStableFunc(records, func(a, b *Record) int { return cmp.Compare(a.Cut, b.Cut) })
	return records
}

// TestSpans checks that the spans cover exactly the restorable times.
func TestSpans(t *testing.T) {
	withOutage := sampleRecords()
	for _, r := range withOutage {
		r.Archived = strings.HasPrefix(r.Name, "log")
	}
	record := func(cut int64, groups ...Group) *Record {
		return &Record{Cut: cut, Archived: true, Shards: 4, Groups: groups}
	}
	withState := func(id, index uint64) Group {
		return Group{ID: id, Index: index, After: index, Last: index + 5, State: repository.Stream{Bytes: 1}}
	}
	logOnly := func(id, after, last uint64) Group { return Group{ID: id, After: after, Last: last} }
	for name, test := range map[string]struct {
		records []*Record
		spans   []Span
	}{
		"the archive was down": {withOutage, []Span{{100, 130}, {200, 210}}},
		"a backup while the archive was down": {[]*Record{
			record(100, withState(2, 10)), record(110, logOnly(2, 15, 20)),
			record(150, withState(2, 30)),
			record(160, logOnly(2, 35, 40)),
		}, []Span{{100, 110}, {150, 160}}},
		"the log of one group is lost": {[]*Record{
			record(100, withState(2, 10), withState(3, 10)), record(110, logOnly(2, 15, 20), logOnly(3, 15, 20)),
			record(150, withState(2, 30), logOnly(3, 20, 40)), record(160, logOnly(2, 35, 40), logOnly(3, 40, 50)),
		}, []Span{{100, 110}, {150, 160}}},
		"a group is created": {[]*Record{
			record(100, withState(2, 10)), record(110, logOnly(2, 15, 20)),
			record(120, logOnly(2, 20, 30), withState(3, 10)), record(130, logOnly(2, 30, 40), logOnly(3, 15, 20)),
		}, []Span{{100, 110}, {120, 130}}},
		"the whole log of a new group is archived": {[]*Record{
			record(100, withState(2, 10)), record(110, logOnly(2, 15, 20)),
			record(120, logOnly(2, 20, 30), logOnly(3, 0, 10)), record(130, logOnly(2, 30, 40), logOnly(3, 10, 20)),
		}, []Span{{100, 130}}},
		"the log of a removed group is archived to its end": {[]*Record{
			record(100, withState(2, 10), withState(3, 10)), record(110, logOnly(2, 15, 20), logOnly(3, 15, 20)),
			// This backup was made while the archive was running.
			{Cut: 115, Shards: 4, Groups: []Group{{ID: 2, Index: 25, After: 25, Last: 27, State: repository.Stream{Bytes: 1}}}},
			record(120, logOnly(2, 20, 30), Group{ID: 3, After: 20, Last: 22, Ended: true, Over: true}), record(130, logOnly(2, 30, 40)),
		}, []Span{{100, 130}}},
		"a group is removed during the cut": {[]*Record{
			record(100, withState(2, 10), withState(3, 10)), record(110, logOnly(2, 15, 20), Group{ID: 3, After: 15, Last: 20, Ended: true}),
			record(120, logOnly(2, 20, 30)), record(130, logOnly(2, 30, 40)),
		}, []Span{{100, 110}, {120, 130}}},
		"a group with a gap is removed": {[]*Record{
			record(100, withState(2, 10), withState(3, 10)), record(110, logOnly(2, 15, 20), logOnly(3, 15, 20)),
			record(150, logOnly(2, 20, 30), withState(3, 30)), record(160, logOnly(2, 30, 40), Group{ID: 3, After: 35, Last: 40, Ended: true, Over: true}),
			record(170, logOnly(2, 40, 50)),
		}, []Span{{100, 110}, {150, 170}}},
		"a group is removed": {[]*Record{
			record(100, withState(2, 10), withState(3, 10)), record(110, logOnly(2, 15, 20), logOnly(3, 15, 20)),
			record(120, logOnly(2, 20, 30)), record(130, logOnly(2, 30, 40)),
		}, []Span{{100, 110}, {120, 130}}},
		"no archive": {[]*Record{withOutage[0], withOutage[3], withOutage[5]}, []Span{{100, 100}, {125, 125}, {200, 200}}},
		"nothing":    {nil, nil},
	} {
		spans := Spans(test.records)
		if !slices.Equal(spans, test.spans) {
			t.Errorf("%s: %v, want %v", name, spans, test.spans)
		}
		for cut := int64(90); cut < 220; cut++ {
			_, err := PlanForMoment(test.records, cut)
			if isInSpan := slices.ContainsFunc(spans, func(s Span) bool { return s.From <= cut && cut <= s.To }); isInSpan != (err == nil) {
				t.Errorf("%s: restoring to %d returned %v, which contradicts the spans", name, cut, err)
			}
		}
	}
}

// TestNearestTimes checks that the error for an unrestorable time names the nearest restorable ones.
func TestNearestTimes(t *testing.T) {
	for cut, want := range map[int64]string{
		99:  "there is none before it, and the first one after it is 1970-01-01T00:00:00.100Z",
		131: "the last one before it is 1970-01-01T00:00:00.130Z, and the first one after it is 1970-01-01T00:00:00.200Z",
		300: "the last one before it is 1970-01-01T00:00:00.210Z, and there is none after it",
	} {
		if _, err := PlanForMoment(sampleRecords(), cut); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%d: %v, want %q", cut, err, want)
		}
	}
}

// TestJoin checks that a joined record can restore the same times as its parts.
func TestJoin(t *testing.T) {
	records := sampleRecords()
	records[4].Groups[0].LastTerm = 3
	joined := Join([]*Record{records[1], records[2], records[4]})
	if joined == nil || Join(records[1:4]) != nil || Join([]*Record{records[1], records[4]}) != nil || Join(records[1:2]) != nil {
		t.Fatalf("Join returned %+v; want a record for contiguous logs, and nil for a state, a gap or a single record", joined)
	}
	if g := joined.Groups[0]; g.After != 20 || g.Last != 50 || g.LastTerm != 3 {
		t.Errorf("the joined group is %+v, want the entries after 20 through 50, and the last term 3", g)
	}
	for cut := int64(90); cut < 220; cut++ {
		_, errBefore := PlanForMoment(records, cut)
		p, errAfter := PlanForMoment([]*Record{records[0], joined, records[3], records[5], records[6]}, cut)
		if (errBefore == nil) != (errAfter == nil) {
			t.Errorf("restoring to %d: got %v after joining, and %v before", cut, errAfter, errBefore)
		}
		if cut == 105 && len(p.groups[0].Log) != 4 {
			t.Errorf("the log has %d parts, want all 4", len(p.groups[0].Log))
		}
	}
}
