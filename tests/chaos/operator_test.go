//go:build chaos

package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// groupsMax limits the number of groups that the operator creates.
const groupsMax = 6

// operator randomly moves shards, adds and removes groups, and drains nodes, without regard to the faults in progress.
type operator struct {
	r      *runner
	random *rand.Rand
	// accepted counts the accepted orders of each kind.
	accepted map[string]int
	// lastMoveID is the ID of the last move.
	lastMoveID string
	done       chan struct{}
	stop       context.CancelFunc
}

func (r *runner) startOperator(seed uint64) *operator {
	ctx, stop := context.WithCancel(context.Background())
	o := &operator{r: r, random: rand.New(rand.NewPCG(seed, 77)), accepted: make(map[string]int), done: make(chan struct{}), stop: stop}
	go func() {
		defer close(o.done)
		for sleep(ctx, time.Duration(100+o.random.IntN(900))*time.Millisecond) && !r.failed() {
			o.sendOrder()
		}
	}()
	return o
}

// sendOrder sends a random order. It may be refused, or find no leader.
func (o *operator) sendOrder() {
	group := fmt.Sprint(2 + o.random.IntN(groupsMax+2))
	switch draw := o.random.IntN(100); {
	case draw < 70:
		if out := o.command("move", "shard", "move", fmt.Sprint(o.random.IntN(shards)), group); strings.HasPrefix(out, "move ") {
			o.lastMoveID = strings.Fields(out)[1]
		}
	case draw < 80 && o.lastMoveID != "":
		o.command("cancel", "move", "cancel", o.lastMoveID)
	case draw < 86:
		if s, err := o.r.cluster.StatusAt(o.random.IntN(len(o.r.cluster.Nodes))); err == nil && len(s.Groups)-1 < groupsMax {
			o.command("group-add", "group", "add")
		}
	case draw < 92:
		o.command("group-remove", "group", "remove", group)
	case len(o.r.cluster.Nodes) > 3:
		node := o.r.cluster.Nodes[o.random.IntN(len(o.r.cluster.Nodes))].Name
		if o.random.IntN(2) == 0 {
			o.command("drain", "node", "drain", node)
		} else {
			o.command("drain-back", "node", "drain", node, "--back")
		}
	}
}

// command runs a command. It may be refused or find no leader, but must not be a
// usage error.
func (o *operator) command(kind string, args ...string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second) // leave time for further orders
	defer cancel()
	out, err := o.r.cluster.TryRun(ctx, args...)
	if err == nil {
		o.accepted[kind]++
		return out
	}
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.ExitCode() == 2 {
		o.r.problem("%v", err)
	}
	return ""
}

// end stops the operator, and checks that everything it ordered finishes.
func (o *operator) end() {
	o.stop()
	<-o.done
	for _, n := range o.r.cluster.Nodes {
		o.command("drain-back", "node", "drain", n.Name, "--back")
	}
	o.r.must(wait.Poll(wait.Deadline, o.r.cluster.CheckSettled))
	out, err := o.r.cluster.TryRun(context.Background(), "move", "list", "-o", "json")
	var moves []struct {
		ID    uint64
		Phase string
	}
	if err == nil {
		err = json.Unmarshal([]byte(out), &moves)
	}
	o.r.must(err)
	phases := make(map[string]int)
	for _, m := range moves {
		phases[m.Phase]++
		if m.Phase == "failed" {
			o.r.problem("move %d has failed", m.ID)
		}
	}
	o.r.logEvent("operator", "", fmt.Sprintf("ordered %v; the last moves: %v", o.accepted, phases))
}
