package devcluster

import (
	"fmt"
	"io"
	"strings"
)

// suggestionsMax is the number of commands that printWelcome suggests.
const suggestionsMax = 3

// printWelcome tells a new user where the cluster is, and what to try. running has the indexes of the running nodes, and
// must not be empty.
func printWelcome(out io.Writer, o Options, running []int) {
	first := running[0]
	var text strings.Builder
	fmt.Fprintf(&text, "\nWeb page:      http://%s\n", o.addr(first, httpOffset))
	fmt.Fprintf(&text, "Redis clients: %s, or the finder port %s for Cluster and Sentinel clients\n", o.addr(first, respOffset), o.addr(first, finderOffset))
	if o.DataDir == "" {
		text.WriteString("Data:          temporary, and deleted when this command ends; --data-dir keeps it\n")
	}
	text.WriteString("\nTry in another terminal, and watch the page:\n")
	if o.port(first, grpcOffset) != BasePortDefault {
		fmt.Fprintf(&text, "  export FLOTILLA_SERVER=%s\n", o.addr(first, grpcOffset))
	}
	for _, s := range suggestions(o.Shape, running) {
		fmt.Fprintf(&text, "  flotilla %-16s  # %s\n", s.command, s.effect)
	}
	fmt.Fprintln(out, text.String())
}

type suggestion struct{ command, effect string }

// suggestions returns commands that work in a cluster of this shape.
func suggestions(s Shape, running []int) []suggestion {
	const shard, group = 7, 3
	list := []suggestion{{"dev add", "add a node, which gets its share of the data"}}
	if s.Shards > shard && s.Groups+1 >= group { // The groups that hold data are numbered from 2.
		list = append(list, suggestion{fmt.Sprintf("shard move %d %d", shard, group), "move a shard while it serves"})
	}
	if replicasFor(s.Nodes) > 1 && len(running) > 2 {
		list = append(list, suggestion{"dev kill " + nodeName(running[1]), "kill a node; the others take over"})
	}
	list = append(list, suggestion{"status", "show the nodes and groups"}, suggestion{"put hello world", "write a key"})
	return list[:suggestionsMax]
}
