package backup

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

func piece(name string) []repository.Stream {
	return []repository.Stream{{Bytes: 1, Pieces: []string{name}}}
}

// whole is the record of a backup, and log that of an archive.
func whole(name string, cut int64, after, last uint64) *Record {
	return &Record{Name: name, Cut: cut, Shards: 4, Groups: []Group{{ID: 2, Index: after + 1, State: piece(name)[0], After: after, Last: last, Log: piece(name)}}}
}

func log(name string, cut int64, after, last uint64) *Record {
	return &Record{Name: name, Cut: cut, Shards: 4, Groups: []Group{{ID: 2, After: after, Last: last, Log: piece(name)}}}
}

// recorded are records as two backups and an archive between them make. Each stream has one piece, with the name of its
// record.
func recorded() []*Record {
	return []*Record{
		whole("monday", 100, 10, 20),
		log("log-1", 110, 20, 30),
		log("log-2", 120, 30, 40),
		whole("tuesday", 125, 41, 44), // made beside the archive
		log("log-3", 130, 40, 50),
		// The archive was away.
		whole("wednesday", 200, 80, 90),
		log("log-4", 210, 90, 95),
	}
}

func TestPlans(t *testing.T) {
	for _, x := range []struct {
		cut   int64
		state string // the record with the state; "": impossible
		log   []string
	}{
		{99, "", nil}, // the state may be later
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
		p, err := At(recorded(), x.cut)
		if x.state == "" {
			if !errors.Is(err, ErrNoTime) {
				t.Errorf("%d: %+v, %v", x.cut, p, err)
			}
			continue
		}
		if err != nil {
			t.Errorf("%d: %v", x.cut, err)
			continue
		}
		var got []string
		for _, part := range p.groups[0].Log {
			got = append(got, part.Pieces[0])
		}
		if !slices.Equal(got, x.log) || p.groups[0].State.Pieces[0] != x.state || p.Cut != x.cut {
			t.Errorf("%d: %v from %v, want %v", x.cut, got, p.groups[0].State.Pieces, x)
		}
	}
}

// TestPlanAfterARecovery: a group that was recovered from an old replica writes other entries under numbers that the archive has already.
func TestPlanAfterARecovery(t *testing.T) {
	p, err := At([]*Record{whole("monday", 100, 10, 20), log("lost", 110, 20, 2000), whole("tuesday", 200, 1505, 1520), log("new", 210, 1520, 2100)}, 205)
	if err != nil {
		t.Fatal(err)
	}
	if g := p.groups[0]; g.State.Pieces[0] != "tuesday" || len(g.Log) != 2 || g.Log[1].Pieces[0] != "new" {
		t.Errorf("the plan is %+v", g)
	}
}

// TestNothingNeededIsOutdated: after the outdated records are gone, one can go back to the same times.
func TestNothingNeededIsOutdated(t *testing.T) {
	overlapping := recorded() // log-2 has an earlier cut than tuesday, but its log ends later
	overlapping[2].Cut, overlapping[2].Groups[0].Last, overlapping[4].Groups[0].After = 124, 45, 45
	for _, x := range []struct {
		records  []*Record
		moment   int64
		outdated int
	}{
		{recorded(), 90, 0}, {recorded(), 100, 0}, {recorded(), 124, 0}, {recorded(), 125, 3}, {recorded(), 199, 3}, {recorded(), 200, 5}, {recorded(), 1000, 5},
		{overlapping, 124, 0}, {overlapping, 125, 2}, {overlapping, 199, 2}, {overlapping, 200, 5},
	} {
		outdated, rest := prune(x.records, x.moment)
		if outdated != x.outdated {
			t.Errorf("%d: %d records are outdated, want %d", x.moment, outdated, x.outdated)
		}
		for cut := x.moment; cut < 220; cut++ {
			_, before := At(x.records, cut)
			if _, after := At(rest, cut); (before == nil) != (after == nil) {
				t.Errorf("%d: going back to %d: %v, before %v", x.moment, cut, after, before)
			}
		}
	}
}

// prune returns the records that are not outdated.
func prune(records []*Record, moment int64) (outdated int, rest []*Record) {
	gone := Outdated(records, moment)
	return len(gone), slices.DeleteFunc(slices.Clone(records), func(r *Record) bool { return slices.Contains(gone, r) })
}

// TestInterleavedRecords: an archive and backups beside it end in any order. Without what is outdated, one can go back to the same times, and
// has all of the log.
func TestInterleavedRecords(t *testing.T) {
	for seed := range uint64(500) {
		random := rand.New(rand.NewPCG(seed, 0))
		records, moment := interleaved(random), random.Int64N(100)
		_, rest := prune(records, moment)
		for cut := moment; cut < 110; cut++ {
			_, before := At(records, cut)
			p, after := At(rest, cut)
			if (before == nil) != (after == nil) {
				t.Fatalf("seed %d: going back to %d: %v, before %v", seed, cut, after, before)
			}
			if after != nil {
				continue
			}
			reached := p.groups[0].Index
			for _, part := range p.groups[0].Log {
				var from, to uint64
				if _, err := fmt.Sscan(part.Pieces[0], &from, &to); err == nil && from <= reached {
					reached = max(reached, to)
				}
			}
			if p.groups[0].Index > uint64(cut) || reached <= uint64(cut) {
				t.Fatalf("seed %d: going back to %d: the log from %d on ends at %d", seed, cut, p.groups[0].Index, reached)
			}
		}
	}
}

// interleaved returns the records of an archive and of backups. The moment of each log entry is its index. A log ends a bit behind the cut.
func interleaved(random *rand.Rand) (records []*Record) {
	add := func(after, state, cut int) (last int) {
		last = cut + 1 + random.IntN(4)
		g := Group{ID: 2, After: uint64(after), Last: uint64(last), Log: []repository.Stream{{Bytes: 1, Pieces: []string{fmt.Sprint(after, last)}}}}
		if state > 0 {
			g.Index, g.State.Bytes = uint64(state), 1
		}
		records = append(records, &Record{Cut: int64(cut), Groups: []Group{g}})
		return last
	}
	for now := 1; now < 90; now += random.IntN(30) {
		state := now + random.IntN(3)
		now = add(now, state, state+random.IntN(5))
	}
	for now, state := 5, 6; now < 90; {
		now, state = add(now, state, max(now, state)+random.IntN(6)), 0
		if random.IntN(8) == 0 { // it is away for a while
			now += random.IntN(10)
			state = now
		}
	}
	slices.SortStableFunc(records, func(a, b *Record) int { return cmp.Compare(a.Cut, b.Cut) })
	return records
}

// TestSpans: the spans have exactly the times to which one can go back.
func TestSpans(t *testing.T) {
	away := recorded()
	for _, r := range away {
		r.Archived = strings.HasPrefix(r.Name, "log")
	}
	log := func(cut int64, groups ...Group) *Record {
		return &Record{Cut: cut, Archived: true, Shards: 4, Groups: groups}
	}
	state := func(id, index uint64) Group {
		return Group{ID: id, Index: index, After: index, Last: index + 5, State: repository.Stream{Bytes: 1}}
	}
	more := func(id, after, last uint64) Group { return Group{ID: id, After: after, Last: last} }
	for name, x := range map[string]struct {
		records []*Record
		spans   []Restorable
	}{
		"archive away": {away, []Restorable{{100, 130}, {200, 210}}},
		"backup while it was away": {[]*Record{
			log(100, state(2, 10)), log(110, more(2, 15, 20)),
			log(150, state(2, 30)),
			log(160, more(2, 35, 40)),
		}, []Restorable{{100, 110}, {150, 160}}},
		"the log of one group is lost": {[]*Record{
			log(100, state(2, 10), state(3, 10)), log(110, more(2, 15, 20), more(3, 15, 20)),
			log(150, state(2, 30), more(3, 20, 40)), log(160, more(2, 35, 40), more(3, 40, 50)),
		}, []Restorable{{100, 110}, {150, 160}}},
		"a group is founded": {[]*Record{
			log(100, state(2, 10)), log(110, more(2, 15, 20)),
			log(120, more(2, 20, 30), state(3, 10)), log(130, more(2, 30, 40), more(3, 15, 20)),
		}, []Restorable{{100, 110}, {120, 130}}},
		"the whole log of a group is there": {[]*Record{
			log(100, state(2, 10)), log(110, more(2, 15, 20)),
			log(120, more(2, 20, 30), more(3, 0, 10)), log(130, more(2, 30, 40), more(3, 10, 20)),
		}, []Restorable{{100, 130}}},
		"the end of a group is there": {[]*Record{
			log(100, state(2, 10), state(3, 10)), log(110, more(2, 15, 20), more(3, 15, 20)),
			{Cut: 115, Shards: 4, Groups: []Group{{ID: 2, Index: 25, After: 25, Last: 27, State: repository.Stream{Bytes: 1}}}}, // a backup beside the archive
			log(120, more(2, 20, 30), Group{ID: 3, After: 20, Last: 22, Ended: true, Over: true}), log(130, more(2, 30, 40)),
		}, []Restorable{{100, 130}}},
		"the end of a group came during the cut": {[]*Record{
			log(100, state(2, 10), state(3, 10)), log(110, more(2, 15, 20), Group{ID: 3, After: 15, Last: 20, Ended: true}),
			log(120, more(2, 20, 30)), log(130, more(2, 30, 40)),
		}, []Restorable{{100, 110}, {120, 130}}},
		"a group with a gap is removed": {[]*Record{
			log(100, state(2, 10), state(3, 10)), log(110, more(2, 15, 20), more(3, 15, 20)),
			log(150, more(2, 20, 30), state(3, 30)), log(160, more(2, 30, 40), Group{ID: 3, After: 35, Last: 40, Ended: true, Over: true}),
			log(170, more(2, 40, 50)),
		}, []Restorable{{100, 110}, {150, 170}}},
		"a group is removed": {[]*Record{
			log(100, state(2, 10), state(3, 10)), log(110, more(2, 15, 20), more(3, 15, 20)),
			log(120, more(2, 20, 30)), log(130, more(2, 30, 40)),
		}, []Restorable{{100, 110}, {120, 130}}},
		"no archive": {[]*Record{away[0], away[3], away[5]}, []Restorable{{100, 100}, {125, 125}, {200, 200}}},
		"nothing":    {nil, nil},
	} {
		spans := Spans(x.records)
		if !slices.Equal(spans, x.spans) {
			t.Errorf("%s: %v, want %v", name, spans, x.spans)
		}
		for cut := int64(90); cut < 220; cut++ {
			_, err := At(x.records, cut)
			if within := slices.ContainsFunc(spans, func(s Restorable) bool { return s.From <= cut && cut <= s.To }); within != (err == nil) {
				t.Errorf("%s: going back to %d: %v", name, cut, err)
			}
		}
	}
}

// TestNearestTimes: an error names the nearest times that there are.
func TestNearestTimes(t *testing.T) {
	for cut, want := range map[int64]string{
		99:  "there is none before it, and the first one after it is 1970-01-01T00:00:00.100Z",
		131: "the last one before it is 1970-01-01T00:00:00.130Z, and the first one after it is 1970-01-01T00:00:00.200Z",
		300: "the last one before it is 1970-01-01T00:00:00.210Z, and there is none after it",
	} {
		if _, err := At(recorded(), cut); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%d: %v, want %q", cut, err, want)
		}
	}
}

// TestJoin: with the joined record one can go back to the same times as with the others.
func TestJoin(t *testing.T) {
	records := recorded()
	records[4].Groups[0].LastTerm = 3
	joined := Join([]*Record{records[1], records[2], records[4]})
	if joined == nil || Join(records[1:4]) != nil || Join([]*Record{records[1], records[4]}) != nil || Join(records[1:2]) != nil {
		t.Fatalf("%+v", joined)
	}
	if g := joined.Groups[0]; g.After != 20 || g.Last != 50 || g.LastTerm != 3 {
		t.Errorf("an archive that continues it would begin at %+v", g)
	}
	for cut := int64(90); cut < 220; cut++ {
		_, before := At(records, cut)
		p, after := At([]*Record{records[0], joined, records[3], records[5], records[6]}, cut)
		if (before == nil) != (after == nil) {
			t.Errorf("going back to %d: %v, before %v", cut, after, before)
		}
		if cut == 105 && len(p.groups[0].Log) != 4 {
			t.Errorf("the log has %d parts, want all 4", len(p.groups[0].Log))
		}
	}
}
