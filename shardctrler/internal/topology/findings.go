package topology

import (
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The kinds of findings are also the kinds of their events.
const (
	FindingDamaged = "damage-found"
	// FindingDifferent means that the replicas of a group differ.
	FindingDifferent = "replicas-differ"
	FindingRepaired  = "damage-repaired"
	// FindingLost means that data is lost, because the damage cannot be repaired.
	FindingLost = "repair-impossible"
)

const (
	// findingsKept is how many of the latest findings the state keeps, in Checks.Findings.
	findingsKept = 8
	// A node's findings cause at most findingEvents events within findingWindow. Further ones are only counted, so
	// that a dying disk does not push all other events out of the event log.
	findingEvents = 32
	findingWindow = 6 * time.Hour
)

// Finding says that damage was found or repaired.
type Finding struct {
	// Number is higher than that of all earlier findings in the same journal.
	Number uint64
	// Time is in Unix milliseconds.
	Time int64
	Kind string
	// Node is the node with the damage. It is 0 if it is not known which replica of Group is wrong.
	Node  raft.NodeID
	Group raft.GroupID
	Text  string
}

// Journal says how much of a node's journal is recorded in the config group. The journal is the list of findings
// that the node keeps locally.
type Journal struct {
	Node raft.NodeID
	// Number is the number of the last recorded finding.
	Number uint64
	// The field Since is when the current findingWindow began, in Unix milliseconds. The field Events counts the
	// findings in that window, including those that caused no event.
	Since  int64
	Events uint64
}

// ReportFindings records findings from the journal of a node, the oldest first. It skips those that are recorded
// already. It needs feature level 5. Its result is nil.
type ReportFindings struct {
	Node     raft.NodeID
	Findings []Finding
}

func (ReportFindings) tag() byte { return tagReportFindings }

func (d *draft) reportFindings(c ReportFindings) {
	if n, known := d.Node(c.Node); !known || n.State == shardmap.NodeRemoved {
		return
	}
	j, _ := Find(d.Journals, c.Node)
	if j.Node == 0 || d.Time < j.Since || d.Time-j.Since >= findingWindow.Milliseconds() {
		j = Journal{Node: c.Node, Number: j.Number, Since: d.Time}
	}
	for _, f := range c.Findings {
		if f.Number <= j.Number {
			continue
		}
		j.Number = f.Number
		j.Events++
		put(d, &d.Journals, j)
		f.Time = min(f.Time, d.Time)
		f.Text = strings.ToValidUTF8(Clip(f.Text), "")
		d.countFinding(f)
		if f.Group == raft.ConfigGroup && f.Kind == FindingDifferent {
			d.resendMap()
		}
		switch {
		case j.Events <= findingEvents:
			d.addEvent(f.Kind, f.subject(), f.Text)
		case j.Events == findingEvents+1:
			d.addEvent("many-findings", SubjectNode(c.Node), "for some hours, its further findings appear only in its log and in the status")
		}
	}
}

// resendMap gives the map and its users a new revision, so that all nodes get them again. Any node may have
// received them from a replica that had diverged.
func (d *draft) resendMap() {
	if d.Access.Revision != 0 {
		d.Access.Revision = uint64(d.Applied)
		d.touched[recordKey{kind: recordAccess}] = true
	}
	d.mapChanged()
}

func (f Finding) subject() string {
	if f.Node == 0 {
		return SubjectGroup(f.Group)
	}
	return SubjectNode(f.Node)
}

func (d *draft) countFinding(f Finding) {
	checks := d.changeChecks()
	switch f.Kind {
	case FindingDamaged, FindingDifferent:
		checks.Found++
	case FindingRepaired:
		checks.Repaired++
	}
	checks.Findings = append(slices.Clone(checks.Findings[max(0, len(checks.Findings)+1-findingsKept):]), f)
}
