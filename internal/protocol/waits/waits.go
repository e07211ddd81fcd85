// Package waits builds and reads the lists of what a node or a cluster waits for.
//
// A message has each list twice: as flotillav1.Wait, and as lines of text. Some lists, such as the planner's warnings, exist
// only as text.
package waits

import (
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
)

// New returns a wait of no particular kind.
func New(text string) *flotillav1.Wait { return &flotillav1.Wait{Text: text} }

// ForLeader returns the wait for the leader of a group.
func ForLeader(group uint64) *flotillav1.Wait {
	return &flotillav1.Wait{Kind: flotillav1.Wait_LEADER, Group: group, Text: fmt.Sprintf("a leader of group %d", group)}
}

// Texts returns a line for each wait.
func Texts(all []*flotillav1.Wait) (lines []string) {
	for _, w := range all {
		lines = append(lines, w.Text)
	}
	return lines
}

// Read returns the waits of a message, given both of its lists.
func Read(sent []*flotillav1.Wait, lines []string) (all []*flotillav1.Wait) {
	if len(sent) > 0 {
		return sent
	}
	for _, line := range lines {
		all = append(all, fromLine(line))
	}
	return all
}

// OfCluster returns the waits in a status, which may be nil.
func OfCluster(s *flotillav1.ClusterStatus) []*flotillav1.Wait {
	return Read(s.GetWaits(), s.GetWaitingFor())
}

// First returns the first wait of a kind, or nil.
func First(all []*flotillav1.Wait, kind flotillav1.Wait_Kind) *flotillav1.Wait {
	for _, w := range all {
		if w.Kind == kind {
			return w
		}
	}
	return nil
}

func fromLine(line string) *flotillav1.Wait {
	w := &flotillav1.Wait{Text: line, Group: storedtext.GroupOfWait(line), Replicas: storedtext.WantedConfigReplicas(line)}
	switch {
	case w.Replicas > 0:
		w.Kind = flotillav1.Wait_CONFIG_REPLICAS
	case storedtext.WaitsForMoreNodes(line):
		w.Kind = flotillav1.Wait_MORE_NODES
	case storedtext.WaitsForLeader(line):
		w.Kind = flotillav1.Wait_LEADER
	case storedtext.WaitsForRemake(line):
		w.Kind = flotillav1.Wait_LOST_SHARDS
	case storedtext.OmitsOthers(line):
		w.Kind = flotillav1.Wait_OMITTED
	}
	return w
}
