package goal

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestAMomentWithoutALeaderIsNotAnnounced(t *testing.T) {
	// A poll comes each second.
	type poll struct {
		leaderless       []uint64
		deadEnd, awaited string
		fails            bool
	}
	two, three, both := poll{leaderless: []uint64{2}}, poll{leaderless: []uint64{3}}, poll{leaderless: []uint64{2, 3}}
	noWay, awaited := poll{deadEnd: "no way"}, poll{leaderless: []uint64{2}, awaited: "node 1 may return"}
	for _, c := range []struct {
		name      string
		polls     []poll
		announced []int
	}{
		{"hand-overs of one group", []poll{two, two, {}, two, two}, nil},
		{"hand-overs of groups in turn", []poll{two, both, three, two}, nil},
		{"a lasting loss", []poll{two, two, two, two}, []int{2}},
		{"a lasting loss beside hand-overs", []poll{two, both, two}, []int{2}},
		{"a lasting loss of a node that may return", []poll{awaited, awaited, awaited}, []int{2}},
		{"hand-overs around an outage", []poll{two, {fails: true}, two}, nil},
		{"a hand-over during another blocker", []poll{noWay, two, noWay}, []int{0}},
		{"a blocker that comes back", []poll{noWay, {}, noWay}, []int{0, 2}},
	} {
		var a noteFilter
		var announced []int
		for i, p := range c.polls {
			if p.fails {
				a.missPoll()
				continue
			}
			f, g := someFacts(), Shards(map[uint64]uint64{0: 3})
			f.Awaited = p.awaited
			for _, group := range f.Status.Groups {
				if slices.Contains(p.leaderless, group.Id) {
					group.LeaderNode = 0
				}
			}
			if a.isDue(g.blocker(f, g.check(f), p.deadEnd), time.Unix(int64(i), 0)) {
				announced = append(announced, i)
			}
		}
		if !slices.Equal(announced, c.announced) {
			t.Errorf("%s: got announcements at the polls %v, want %v", c.name, announced, c.announced)
		}
	}
}

// noteList is a View that keeps the notes.
type noteList []string

func (*noteList) Update(Progress, *flotillav1.ClusterStatus) {}

func (l *noteList) Note(text string) { *l = append(*l, text) }

func TestAWaitNotesOnlyWhatIsDue(t *testing.T) {
	leaderless, paused := someFacts(), someFacts()
	leaderless.Status.Groups[0].LeaderNode = 0
	paused.Status.Holds = &flotillav1.CopyHolds{Pause: &flotillav1.HoldPeriod{}}
	var notes noteList
	w := wait{goal: Shards(map[uint64]uint64{0: 3}), view: &notes}
	for _, f := range []Facts{leaderless, paused, paused} {
		if _, err := w.judge(t.Context(), f); err != nil {
			t.Fatal(err)
		}
	}
	if want := []string{"moves are paused until somebody runs flotilla move resume"}; !slices.Equal(notes, want) {
		t.Errorf("got the notes %q, want %q", notes, want)
	}
}
