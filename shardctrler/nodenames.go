package shardctrler

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/plural"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Texts that the config group stores refer to nodes by ID, because all replicas must store the same text and names
// may change. Operators know nodes by name, so the controller adds the names to every text that it returns.

// nodeNamer returns the name of a node, or "" if the node is unknown.
type nodeNamer func(raft.NodeID) string

func namesIn(s *topology.State) nodeNamer {
	return func(id raft.NodeID) string {
		for _, n := range s.Nodes {
			if n.ID == id {
				return n.Name
			}
		}
		return ""
	}
}

func namesInMap(m *shardmap.Map) nodeNamer {
	return func(id raft.NodeID) string {
		n, _ := m.Node(id)
		return n.Name
	}
}

// nodeReferences finds "node 2", and "4@2", which is replica 4 at node 2.
var nodeReferences = regexp.MustCompile(`\b([Nn]ode |\d+@)(\d+)\b`)

// annotate adds the names of nodes to a text: "node 2" becomes "node 2 (n3)", and "4@2" becomes "4@n3". It also
// corrects plurals such as "1 replicas".
func (namer nodeNamer) annotate(text string) string {
	var b strings.Builder
	end := 0
	// match holds three pairs of offsets: the whole match, the text before the node ID, and the node ID.
	for _, match := range nodeReferences.FindAllStringSubmatchIndex(text, -1) {
		id, _ := strconv.ParseUint(text[match[4]:match[5]], 10, 64)
		nodeName := namer(raft.NodeID(id))
		switch {
		case nodeName == "" || strings.HasPrefix(text[match[1]:], " ("+nodeName):
			continue
		case strings.HasSuffix(text[match[2]:match[3]], "@"):
			b.WriteString(text[end:match[4]] + nodeName)
		default:
			b.WriteString(text[end:match[1]] + " (" + nodeName + ")")
		}
		end = match[1]
	}
	return plural.Mend(b.String() + text[end:])
}

func (namer nodeNamer) annotateAll(texts []string) []string {
	annotated := make([]string, len(texts))
	for i, text := range texts {
		annotated[i] = namer.annotate(text)
	}
	return annotated
}

// subjectName returns the name of the node that an event is about, or "" if the event is not about a node.
func (namer nodeNamer) subjectName(subject string) string {
	var id raft.NodeID
	if _, err := fmt.Sscanf(subject, "node %d", &id); err != nil {
		return ""
	}
	return namer(id)
}
