package report

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/concern"
)

// Level says how bad a concern is. Package concern has the rule.
type Level string

// Only a Problem makes flotilla status --check fail.
const (
	OK      Level = "ok"
	Warning Level = "warning"
	Problem Level = "problem"
)

// Concern is something wrong that an operator should know.
type Concern struct {
	Kind  concern.Kind `json:"kind"`
	Level Level        `json:"level"`
	Text  string       `json:"text"`
	// Command is the next step, if there is a better one than flotilla status.
	Command string `json:"command,omitempty"`
	// Node, Group and Move are set if the concern is about a single one.
	Node  uint64 `json:"node,omitempty"`
	Group uint64 `json:"group,omitempty"`
	Move  uint64 `json:"move,omitempty"`
}

// Health is the judgement of a cluster.
type Health struct {
	// Level is that of the worst concern.
	Level Level `json:"level"`
	// Concerns has the most urgent first.
	Concerns []Concern `json:"concerns"`
	Survival Survival  `json:"-"`
}

// Judge says what is wrong with a cluster. It uses now only if the status has no time of its own.
func Judge(s *flotillav1.ClusterStatus, now time.Time) Health {
	if at := s.GetHealth().GetNowMs(); at != 0 {
		now = time.UnixMilli(at)
	}
	j := &judge{counting: newCounting(s), now: now, found: []Concern{}}
	survival := j.survival()
	j.cutOff()
	j.losses()
	j.leaders()
	j.nodesDown()
	j.copies(survival)
	j.zoneLosses(survival)
	j.readiness()
	j.reported()
	j.groupsWithoutRoom()
	for _, n := range s.GetNodes() {
		j.vitals(n)
	}
	j.requests()
	j.transactions()
	j.stalledCopies()
	j.backups()

	slices.SortStableFunc(j.found, func(a, b Concern) int { return cmp.Compare(a.Level, b.Level) }) // "problem" sorts first.
	h := Health{Level: OK, Concerns: j.found, Survival: survival}
	if len(j.found) > 0 {
		h.Level = j.found[0].Level
	}
	return h
}

// Of returns the concerns of some kinds.
func (h Health) Of(kinds ...concern.Kind) (some []Concern) {
	for _, c := range h.Concerns {
		if slices.Contains(kinds, c.Kind) {
			some = append(some, c)
		}
	}
	return some
}

// Texts returns a line for each concern of a level. The result is not nil.
func (h Health) Texts(level Level) []string {
	texts := []string{}
	for _, c := range h.Concerns {
		if c.Level == level {
			texts = append(texts, c.Text)
		}
	}
	return texts
}

// SecondLook is the pause after which to ask again if a judgement MayPass. For half a second, nodes give a page
// the same answer about their groups.
const SecondLook = 600 * time.Millisecond

// MayPass reports whether a problem may be due to the moment of the status. Nodes do not answer at the same instant, so
// a group seems to lack a leader or copies while its leadership is handed over.
func (h Health) MayPass() bool {
	return len(h.Of(concern.NoLeader, concern.FewCopies, concern.LastCopy, concern.NotReady, concern.NodeDown, concern.WeakZone)) > 0
}

// judge collects the concerns of one status.
type judge struct {
	*counting
	now   time.Time
	found []Concern
}

// add records a concern. The caller may complete it until the next call.
func (j *judge) add(level Level, kind concern.Kind, format string, args ...any) *Concern {
	j.found = append(j.found, Concern{Kind: kind, Level: level, Text: fmt.Sprintf(format, args...)})
	return &j.found[len(j.found)-1]
}

// reported adds what the nodes and the planner have found themselves.
func (j *judge) reported() {
	if j.status.GetHealth() == nil {
		j.reportedByOldRelease()
	}
	for _, c := range j.status.GetHealth().GetConcerns() {
		found := Concern{Kind: concern.Kind(c.Kind), Level: Warning, Text: c.Text, Node: c.NodeId, Move: c.Move}
		if c.Problem {
			found.Level = Problem
		}
		if c.Move != 0 {
			found.Command = "flotilla move list"
		}
		j.found = append(j.found, found)
	}
}
