package console

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
)

// The config group stores the reasons of events, so their format cannot change. These patterns match the parts that
// the page rewords.
var (
	moveFigures = regexp.MustCompile(`: pause (\d{1,18}) us, (-?\d{1,18}) bytes$`)
	// memberList matches a trailing list of members such as "1@n1 4@n2(learner)", and the word before it.
	memberList = regexp.MustCompile(`(become|with|replicas|of|epoch \d+:)((?: \d+@\S+)+)$`)
)

// reasonOf rewords the reason of an event for the page. It omits the IDs of the operation and of replicas.
func reasonOf(e *flotillav1.Event) string {
	reason := strings.TrimPrefix(e.Reason, fmt.Sprintf("operation %d: ", e.Operation))
	if match := moveFigures.FindStringSubmatch(reason); match != nil {
		// The pattern allows at most 18 digits, so parsing cannot fail.
		pause, _ := strconv.ParseInt(match[1], 10, 64)
		bytes, _ := strconv.ParseInt(match[2], 10, 64)
		return strings.TrimSuffix(reason, match[0]) + moveText(pause, bytes)
	}
	if match := memberList.FindStringSubmatch(reason); match != nil {
		prefix := match[1] + " replicas on "
		switch match[1] {
		case "become":
			prefix = "become "
		case "replicas":
			prefix = "replicas on "
		}
		return strings.TrimSuffix(reason, match[0]) + prefix + nodesText(strings.Fields(match[2]))
	}
	return reason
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
