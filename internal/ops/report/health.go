package report

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

// Level is the severity of a concern. Package concern defines which concerns are problems.
type Level string

// Only a Problem makes flotilla status --check fail.
const (
	OK      Level = "ok"
	Warning Level = "warning"
	Problem Level = "problem"
)

// Concern is a problem or a warning for the operator.
type Concern struct {
	Kind  concern.Kind `json:"kind"`
	Level Level        `json:"level"`
	Text  string       `json:"text"`
	// Command is the command to run next. It is empty if flotilla status is the best choice.
	Command string `json:"command,omitempty"`
	// Node, Group and Move identify the subject, if the concern is about a single node, group or move.
	Node  uint64 `json:"node,omitempty"`
	Group uint64 `json:"group,omitempty"`
	Move  uint64 `json:"move,omitempty"`
}

// Health is the judgement of a cluster.
type Health struct {
	// Level is the level of the worst concern.
	Level Level `json:"level"`
	// Concerns lists problems before warnings.
	Concerns []Concern `json:"concerns"`
	Survival Survival  `json:"-"`
}

// Judge evaluates the health of a cluster. It uses now only if the status has no timestamp.
func Judge(s *flotillav1.ClusterStatus, now time.Time) Health {
	if statusTimeMs := s.GetHealth().GetNowMs(); statusTimeMs != 0 {
		now = time.UnixMilli(statusTimeMs)
	}
	j := &judge{statusIndex: newStatusIndex(s), now: now, concerns: []Concern{}}
	survival := j.survival()
	j.checkIsolation()
	j.checkLosses()
	j.checkLeaders()
	j.checkNodesDown()
	j.checkCopies(survival)
	j.checkZones(survival)
	j.checkReadiness()
	j.addReported()
	j.checkGroupSpace()
	j.checkEtcds()
	for _, n := range s.GetNodes() {
		j.checkVitals(n)
	}
	j.checkRevocations()
	j.checkRequests()
	j.checkTransactions()
	j.checkBackups()

	slices.SortStableFunc(j.concerns, func(a, b Concern) int { return cmp.Compare(a.Level, b.Level) }) // "problem" sorts first.
	h := Health{Level: OK, Concerns: j.concerns, Survival: survival}
	if len(j.concerns) > 0 {
		h.Level = j.concerns[0].Level
	}
	return h
}

// ConcernsOfKind returns the concerns of the given kinds.
func (h Health) ConcernsOfKind(kinds ...concern.Kind) (matches []Concern) {
	for _, c := range h.Concerns {
		if slices.Contains(kinds, c.Kind) {
			matches = append(matches, c)
		}
	}
	return matches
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

// RecheckDelay is how long to wait before fetching the status again if Health.MayBeTransient returns true. It must
// exceed half a second, because nodes cache their group reports for the web page for that long.
const RecheckDelay = 600 * time.Millisecond

// MayBeTransient reports whether a problem may be an artifact of the way the status is collected. Nodes do not
// respond at the same instant, so a group can appear to lack a leader or replicas during a leadership transfer.
func (h Health) MayBeTransient() bool {
	// A weak zone that the planner cannot repair may last for good, and must not delay every status.
	if h.Survival.repairable && len(h.ConcernsOfKind(concern.WeakZone)) > 0 {
		return true
	}
	return len(h.ConcernsOfKind(concern.NoLeader, concern.FewCopies, concern.LastCopy, concern.NotReady, concern.NodeDown)) > 0
}

// judge collects the concerns of one status.
type judge struct {
	*statusIndex
	now      time.Time
	concerns []Concern
}

// add records a concern. The returned pointer is valid until the next call.
func (j *judge) add(level Level, kind concern.Kind, format string, args ...any) *Concern {
	j.concerns = append(j.concerns, Concern{Kind: kind, Level: level, Text: fmt.Sprintf(format, args...)})
	return &j.concerns[len(j.concerns)-1]
}

// addReported adds the concerns that the nodes and the planner have detected themselves.
func (j *judge) addReported() {
	for _, c := range j.status.GetHealth().GetConcerns() {
		reported := Concern{Kind: concern.Kind(c.Kind), Level: Warning, Text: c.Text, Node: c.NodeId, Group: c.Group, Move: c.Move}
		if c.Problem {
			reported.Level = Problem
		}
		if c.Move != 0 {
			reported.Command = "flotilla move list"
		}
		j.concerns = append(j.concerns, reported)
	}
}
