package console

import (
	"fmt"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
)

// reasonOf rewords the reason of an event for the page. It omits the IDs of the operation and of replicas.
func reasonOf(e *flotillav1.Event) string {
	if storedtext.HasUsersText(e.Kind) {
		return e.Reason
	}
	reason := storedtext.WithoutOperation(e.Reason, e.Operation)
	if rest, pause, bytes, found := storedtext.CutMoveFigures(reason); found {
		return rest + moveText(pause, bytes)
	}
	rest, members := storedtext.CutMembers(reason)
	return rest + nodesText(members)
}

// moveText describes the size and the pause of a move, as far as they are known.
func moveText(pauseMicros, bytes int64) (text string) {
	if bytes > 0 {
		text = ", " + bytesize.Text(bytes)
	}
	switch pause := float64(pauseMicros); {
	case pause >= 1e6:
		text += fmt.Sprintf(", paused %.1f s", pause/1e6)
	case pause > 0:
		text += fmt.Sprintf(", paused %.1f ms", pause/1e3)
	}
	return text
}

// nodesText lists the nodes of the given members. It uses the ID of a node whose name is unknown.
func nodesText(members []string) string {
	nodes := make([]string, len(members))
	for i, member := range members {
		_, nodes[i], _ = strings.Cut(member, "@")
		if name, _, _ := strings.Cut(nodes[i], "("); strings.Trim(name, "0123456789") == "" {
			nodes[i] = "node " + nodes[i]
		}
	}
	return strings.NewReplacer("(learner)", " (learner)", "(gone)", " (gone)").Replace(strings.Join(nodes, ", "))
}
