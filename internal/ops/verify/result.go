package verify

import (
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// Result is the outcome of Run, and the JSON of "flotilla verify".
type Result struct {
	// OK is true if everything was checked, and no damage was found.
	OK bool `json:"ok"`
	// IsIntact is true if everything was checked, and all damage that was found is repaired.
	IsIntact bool `json:"whole"`
	// Nodes counts the nodes that have read their files, and Groups counts the groups that have compared their
	// replicas.
	Nodes  int `json:"nodes"`
	Groups int `json:"groups"`
	// ComparedBytes is the size of the compared records, in one replica of each group.
	ComparedBytes int64 `json:"compared_bytes"`
	FileBytes     int64 `json:"file_bytes"`
	TookMs        int64 `json:"took_ms"`

	Damage     []Damage      `json:"damage"`
	NotChecked []Unchecked   `json:"not_checked"`
	Lost       []report.Loss `json:"lost"`
	// Broken lists the large values that lack a part in all replicas.
	Broken []report.BrokenKey `json:"broken_keys"`
	// Skipped lists the replicas that were too new to be checked. They do not count against OK.
	Skipped []Skipped `json:"skipped"`
}

// Subject is a replica. If Node is 0, it is a whole group. If Group is 0, it is the files of a node.
type Subject struct {
	Group    uint64 `json:"group"`
	Node     uint64 `json:"node"`
	NodeName string `json:"node_name"`
}

func (s Subject) String() string {
	node := fmt.Sprintf("node %d", s.Node)
	if s.NodeName != "" {
		node += " (" + s.NodeName + ")"
	}
	switch {
	case s.Node == 0:
		return fmt.Sprintf("group %d", s.Group)
	case s.Group == 0:
		return "the files of " + node
	}
	return fmt.Sprintf("group %d on %s", s.Group, node)
}

// The kinds of Damage.
const (
	Unreadable = "unreadable"
	Different  = "different"
	Disputed   = "disputed"
	File       = "file"
)

// Damage is a damaged replica or file.
type Damage struct {
	Subject
	Kind string `json:"kind"`
	// Path and Cause are set if the kind is File.
	Path  string `json:"path,omitempty"`
	Cause string `json:"cause,omitempty"`
	// Repaired is true if a later check found the damage gone.
	Repaired bool `json:"repaired"`
}

func (d Damage) String() string {
	description := "unreadable records"
	switch d.Kind {
	case Different:
		description = "records that differ from those of the majority"
	case Disputed:
		description = "records on which no majority agrees"
	case File:
		description = d.Path + ": " + d.Cause
	}
	if d.Repaired {
		return fmt.Sprintf("repaired: %v: %s", d.Subject, description)
	}
	return fmt.Sprintf("not repaired: %v: %s", d.Subject, description)
}

// Unchecked is a replica, group or node that could not be checked.
type Unchecked struct {
	Subject
	Reason string `json:"reason"`
}

func (u Unchecked) String() string { return fmt.Sprintf("not checked: %v: %s", u.Subject, u.Reason) }

// Skipped is a replica that could not be checked, and was no voter yet.
type Skipped struct{ Subject }

func (s Skipped) String() string {
	return fmt.Sprintf("skipped: %v: it is a new replica, whose copy is not complete", s.Subject)
}

// Summary is the result in one line.
func (r *Result) Summary() string {
	repaired := 0
	for _, d := range r.Damage {
		if d.Repaired {
			repaired++
		}
	}
	parts := []string{"no damage found"}
	if len(r.Damage) > 0 {
		parts[0] = fmt.Sprintf("%s of damage, %d repaired", phrase.Count(len(r.Damage), "finding"), repaired)
	} else if len(r.Lost)+len(r.Broken) > 0 {
		parts[0] = "earlier damage is not repaired"
	}
	if len(r.NotChecked) > 0 {
		parts = append(parts, "not everything could be checked")
	}
	if len(r.Skipped) > 0 {
		parts = append(parts, phrase.Count(len(r.Skipped), "new replica")+" skipped")
	}
	return strings.Join(parts, "; ")
}
