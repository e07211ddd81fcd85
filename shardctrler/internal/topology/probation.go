package topology

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file records the failures of nodes, and decides which nodes are on probation. What the planner does with
// those nodes is in planner/plan_probation.go. The commands and the record need feature level 5.

// A node is put on probation if it fails probationFailures times within ProbationTime, or once severely. It stays
// there until it has not failed for ProbationTime.
// All replicas must apply the same rule, so a change needs a new feature level.
const (
	probationFailures = 3
	ProbationTime     = 15 * time.Minute
)

// Failure is a crash or another sign of an unreliable node, as the node itself reports it.
type Failure struct {
	// Number is higher than that of all earlier failures that the node has reported.
	Number uint64
	// Age is how long ago the node noticed the failure. It notices a crash when it starts again.
	Age time.Duration
	// Cause is a short noun phrase, such as "a crash".
	Cause string
	// Severe is true if this failure alone puts the node on probation.
	Severe bool
}

// FailureRecord is what the config group remembers of the failures of a node. Times are Unix milliseconds.
type FailureRecord struct {
	Node raft.NodeID
	// Number and Cause are those of the latest failure that the node has reported.
	Number uint64
	Cause  string
	// Times has the times of up to probationFailures failures, the latest last.
	Times []int64
	// The field Count is the number of failures that began or prolonged the probation. It is 0 if the node is not on
	// probation.
	Count uint64
	// Since is the time of the first failure that Count includes.
	Since int64
}

// OnProbation reports whether the record's node is on probation.
func (r FailureRecord) OnProbation() bool { return r.Count > 0 }

// LastFailureAt returns the time of the latest failure.
func (r FailureRecord) LastFailureAt() int64 {
	if len(r.Times) == 0 {
		return 0
	}
	return r.Times[len(r.Times)-1]
}

// ProbationEnd returns when the probation ends if the node does not fail again.
func (r FailureRecord) ProbationEnd() int64 { return r.LastFailureAt() + ProbationTime.Milliseconds() }

// countRecent counts the failures within ProbationTime before now.
func (r FailureRecord) countRecent(now int64) (n int) {
	for _, failedAt := range r.Times {
		if now-failedAt < ProbationTime.Milliseconds() {
			n++
		}
	}
	return n
}

// ProbationText says why a node is on probation, and until when. It is stored in events, so it must not change.
func (r FailureRecord) ProbationText() string {
	if r.Count == 1 {
		return fmt.Sprintf("on probation until %s: it reported %s at %s", TimeText(r.ProbationEnd()/1000*1000), r.Cause, TimeText(r.Since/1000*1000))
	}
	return fmt.Sprintf("on probation until %s: it has failed %d times since %s, most recently with %s",
		TimeText(r.ProbationEnd()/1000*1000), r.Count, TimeText(r.Since/1000*1000), r.Cause)
}

// Probation returns the record of a node, and whether the node is on probation.
func (s *State) Probation(id raft.NodeID) (FailureRecord, bool) {
	r, _ := Find(s.Failures, id)
	return r, r.OnProbation()
}

// ReportFailures records failures of a node, the oldest first. It skips those that are recorded already. Its result
// is nil.
type ReportFailures struct {
	Node     raft.NodeID
	Failures []Failure
}

// EndProbation ends the probation of a node, unless the node has failed again since the failure with this Number.
// Its result is nil.
type EndProbation struct {
	Node   raft.NodeID
	Number uint64
}

// ReportAbsence records as a failure that a node was down although its process kept running. Its result is nil.
type ReportAbsence struct{ Node raft.NodeID }

func (ReportAbsence) tag() byte  { return tagReportAbsence }
func (ReportFailures) tag() byte { return tagReportFailures }
func (EndProbation) tag() byte   { return tagEndProbation }

// NewFailures returns those of a node's failures that are recent and not recorded yet.
func (s *State) NewFailures(id raft.NodeID, reported []Failure) (unrecorded []Failure) {
	if n, known := s.Node(id); !known || n.State == shardmap.NodeRemoved {
		return nil
	}
	r, _ := Find(s.Failures, id)
	for _, f := range reported {
		if f.Number > r.Number && f.Age < ProbationTime {
			unrecorded = append(unrecorded, f)
			r.Number = f.Number
		}
	}
	return unrecorded
}

// ExpiredProbations returns the commands that end the probations whose time is up.
func (s *State) ExpiredProbations(now time.Time) (commands []Command) {
	for _, r := range s.Failures {
		if r.OnProbation() && now.UnixMilli() >= r.ProbationEnd() {
			commands = append(commands, EndProbation{Node: r.Node, Number: r.Number})
		}
	}
	return commands
}

func (d *draft) reportFailures(c ReportFailures) {
	for _, f := range d.NewFailures(c.Node, c.Failures) {
		if d.Maintenances.Has(c.Node) {
			// Record only the number, so that the failure does not count after the maintenance either.
			r, _ := d.Probation(c.Node)
			r.Node, r.Number = c.Node, f.Number
			put(d, &d.Failures, r)
			continue
		}
		d.addFailure(c.Node, f)
		d.reviewProbation(c.Node, f.Severe)
	}
}

func (d *draft) reportAbsence(c ReportAbsence) {
	if n, known := d.Node(c.Node); known && n.State != shardmap.NodeRemoved && !d.Maintenances.Has(n.ID) {
		r, _ := d.Probation(c.Node)
		d.addFailure(c.Node, Failure{Number: r.Number, Cause: "a loss of contact"})
		d.reviewProbation(c.Node, false /* severe */)
	}
}

func (d *draft) addFailure(id raft.NodeID, f Failure) {
	r, onProbation := d.Probation(id)
	failedAt := max(r.LastFailureAt(), d.Time-max(0, f.Age.Milliseconds()))
	r.Node, r.Number, r.Cause = id, f.Number, Clip(f.Cause)
	r.Times = append(slices.Clone(r.Times), failedAt)
	r.Times = r.Times[max(0, len(r.Times)-probationFailures):]
	if onProbation {
		// Add no event, because a crash loop would push all other events out of the event log.
		r.Count++
	} else {
		d.addEvent("node-failure", SubjectNode(id), "it has had "+r.Cause)
	}
	put(d, &d.Failures, r)
}

// reviewProbation puts a node that has just failed on probation, if it fails often or severely. If most nodes are
// failing, the cause is probably a common one, so it ends all probations instead.
func (d *draft) reviewProbation(id raft.NodeID, severe bool) {
	if d.mostNodesFail() {
		for _, r := range slices.Clone(d.Failures) {
			d.liftProbation(r.Node, "most nodes have failed repeatedly, so the cause is probably not this one")
		}
		return
	}
	r, onProbation := d.Probation(id)
	recentCount := r.countRecent(d.Time)
	isTolerable := recentCount < probationFailures && !severe
	if onProbation || recentCount == 0 || isTolerable {
		return
	}
	r.Count, r.Since = uint64(recentCount), r.Times[len(r.Times)-recentCount]
	put(d, &d.Failures, r)
	d.mapChanged()
	d.addEvent("probation", SubjectNode(id), r.ProbationText())
}

// mostNodesFail reports whether more than half of the nodes are on probation, or would be with one more failure. The
// second kind counts because nodes report a common failure, such as a power cut, one by one. The first node to report
// must not be singled out.
func (s *State) mostNodesFail() bool {
	failing, others := 0, 0
	for _, n := range s.Nodes {
		switch r, onProbation := s.Probation(n.ID); {
		case onProbation || r.countRecent(s.Time) >= probationFailures-1:
			failing++
		case s.IsUp(n.ID), n.State == shardmap.NodeDown && HoldsData(s, n.ID):
			others++
		}
	}
	return failing > others
}

func (d *draft) endProbation(c EndProbation) {
	if r, _ := d.Probation(c.Node); r.Number == c.Number {
		d.liftProbation(c.Node, fmt.Sprintf("it has reported no failure for %v", ProbationTime))
	}
}

// liftProbation ends the probation of a node, if it is on probation. Its recent failures still count toward another
// probation.
func (d *draft) liftProbation(id raft.NodeID, reason string) {
	if r, onProbation := d.Probation(id); onProbation {
		r.Count, r.Since = 0, 0
		put(d, &d.Failures, r)
		d.mapChanged()
		d.addEvent("probation-ended", SubjectNode(id), reason)
	}
}

// setFailuresBack moves the failures that lie in the future to the present; see setTime.
func (d *draft) setFailuresBack() {
	for _, r := range slices.Clone(d.Failures) {
		r.Since = min(r.Since, d.Time)
		r.Times = slices.Clone(r.Times)
		for i, failedAt := range r.Times {
			r.Times[i] = min(failedAt, d.Time)
		}
		put(d, &d.Failures, r)
	}
}

// If a node on probation goes down within ShortUptime of its last failure, that counts as a continuation of its
// failures, not as a new outage.
const ShortUptime = time.Minute

// IsTrusted reports whether a node is not on probation.
func (s *State) IsTrusted(id raft.NodeID) bool {
	_, onProbation := s.Probation(id)
	return !onProbation
}

// AllowedSilence returns how long a node that is down may be silent before its replicas are replaced. If a node on
// probation goes down within ShortUptime, the time since its first failure counts toward replace-after.
func AllowedSilence(s *State, n Node) time.Duration {
	record, onProbation := s.Probation(n.ID)
	silentSince := n.Since - DownAfter.Milliseconds()
	if !onProbation || silentSince-record.LastFailureAt() >= ShortUptime.Milliseconds() {
		return ReplaceAfter(s.Policy)
	}
	failingFor := time.Duration(max(0, silentSince-record.Since)) * time.Millisecond
	return max(0, ReplaceAfter(s.Policy)-failingFor).Round(time.Second)
}
