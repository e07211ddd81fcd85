package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/managecmd"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// A new command in one of these families is an order, unless it is listed here.
func TestEveryOrderTakesWaitTimeoutAndJSON(t *testing.T) {
	root := newRootCommand()
	orders := []string{"init", "freeze", "take-over", "import finish", "backup abandon"}
	noOrders := []string{"list", "get", "status", "locate", "wait", "can-stop", "record", "log", "show"}
	for _, family := range root.Commands() {
		if !slices.Contains([]string{"node", "group", "shard", "move", "settings", "upgrade", "user", "access", "partitions"}, family.Name()) {
			continue
		}
		for _, c := range family.Commands() {
			if !slices.Contains(noOrders, c.Name()) {
				orders = append(orders, family.Name()+" "+c.Name())
			}
		}
	}
	for _, order := range orders {
		c, _, err := root.Find(strings.Fields(order))
		if err != nil || c.Flags().Lookup("wait") == nil || c.Flags().Lookup("timeout") == nil || c.Flags().ShorthandLookup("o") == nil {
			t.Errorf("%s lacks --wait, --timeout or -o (%v): pass it to cli.AsOrder", order, err)
		}
	}
}

func TestUsageOfOrders(t *testing.T) {
	for line, want := range map[string]string{
		"shard move": "missing SHARDS and GROUP", "shard move 1": "missing GROUP", "shard move 7 2 3": "unexpected argument",
		"shard move 1 2 --file plan": "want either", "shard move 9-3 2": "as in 3-9", "shard move 0-3 0": "shard unpin",
		"shard move 1 2 --timeout 1s": "together with --wait", "shard move 1 2 -o yaml": "want table or json",
		"node scale n 3 --timeout -1s": "--timeout", "move wait -o yaml": "want table or json",
		"node drain": "want either NODE or --zone", "node drain n1 --zone a": "want either", "group move-replica 2 n1": "missing TO",
	} {
		if code, _, stderr := runCommand(t, strings.Fields(line)...); code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, %q; want %q", line, code, stderr, want)
		}
	}
}

// orderResult is how an order with -o json has ended.
type orderResult struct {
	cli.OrderJSON
	code           int
	stdout, stderr string
}

// startOrder runs an order with -o json in the background.
func (c testCluster) startOrder(line string) <-chan orderResult {
	done := make(chan orderResult, 1)
	args := append(strings.Fields(line), "-o", "json", "--server="+strings.Join(c.Servers(), ","))
	go func() {
		var stdout, stderr strings.Builder
		code := execute(c.t.Context(), rootCommandOf(&cli.Globals{Cluster: admin.Client{Dial: c.dial}}), args, strings.NewReader(""), &stdout, &stderr)
		done <- orderResult{code: code, stdout: stdout.String(), stderr: stderr.String()}
	}()
	return done
}

// endsAs waits for an order, which must print one JSON object with the given state, and the given text on stderr.
func (c testCluster) endsAs(done <-chan orderResult, state cli.OrderState, text string) (r orderResult) {
	c.t.Helper()
	select {
	case r = <-done:
	case <-time.After(5 * time.Minute):
		c.t.Fatalf("the order has not ended, want the state %s and %q", state, text)
	}
	err := json.Unmarshal([]byte(r.stdout), &r.OrderJSON)
	hasFailed := state == cli.OrderFailed
	if err != nil || r.State != state || (r.code == exitFailed) != hasFailed || (r.Error != "") != hasFailed || !strings.Contains(r.stderr, text) {
		c.t.Fatalf("exit %d with %s%s(%v); want the state %s and %q", r.code, r.stdout, r.stderr, err, state, text)
	}
	return r
}

// reach runs an order with --wait, which must succeed.
func (c testCluster) reach(format string, args ...any) orderResult {
	c.t.Helper()
	return c.endsAs(c.startOrder(fmt.Sprintf(format, args...)+" --wait"), cli.OrderDone, "")
}

func TestOrdersForShards(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 8, Groups: 2})
		c.reach("settings set balancing off")
		check := func(want string) {
			t.Helper()
			var shards []managecmd.ListedShardJSON
			c.noError(json.Unmarshal([]byte(c.expect("shard list -o json", exitOK, "")), &shards))
			got := ""
			for _, s := range shards {
				if s.PinnedTo != 0 {
					got += fmt.Sprintf("%d:%d/%d ", s.Shard, s.Group, s.PinnedTo)
				}
			}
			if got != want {
				t.Errorf("the pinned shards, with their groups and pins, are %q; want %q", got, want)
			}
		}
		c.expect("shard move 0-3,8 3", exitFailed, "there is no shard 8")
		if r := c.endsAs(c.startOrder("shard move 0-3,6 3 --dry-run --wait"), cli.OrderDryRun, ""); len(r.Forecast.Shards) == 0 {
			t.Errorf("the dry run foresees no move: %s", r.stdout)
		}
		check("")
		config := c.reach("shard move 0-3,6 3").Config
		check("0:3/3 1:3/3 2:3/3 3:3/3 6:3/3 ")
		if r := c.reach("shard move 0-3,6 3"); r.Config != config || !strings.Contains(r.Message, "already") {
			t.Errorf("the repeated order has printed %s, want config %d again", r.stdout, config)
		}
		c.expect("shard move 6 3", exitOK, "shard 6 is already in group 3 and is now pinned there")
		c.reach("shard unpin 1-6")
		check("0:3/3 ")

		plan := filepath.Join(t.TempDir(), "plan.csv")
		c.noError(os.WriteFile(plan, []byte("\ufeffShard;Group\r\n0-1;2\r\n7;3\r\n"), 0o600))
		c.reach("shard move --file %s", plan)
		check("0:2/2 1:2/2 7:3/3 ")
		c.noError(os.WriteFile(plan, []byte("0,3\n0,2\n"), 0o600))
		c.expect("shard move --file "+plan, exitFailed, "plan.csv: line 2: shard 0 is given to group 2")
		c.expect("shard list", exitOK, "PINNED")

		added := c.reach("group add").Groups[0]
		if !slices.ContainsFunc(c.Map().Shards, func(a *flotillav1.Assignment) bool { return a.Group == added }) {
			t.Errorf("the new group %d serves no shard", added)
		}
		c.reach("group remove %d", added)
		if n := len(c.Map().Groups); n != 3 {
			t.Errorf("there are %d groups after the removal, want 3", n)
		}
		move := c.endsAs(c.startOrder("shard move 0 3"), cli.OrderRecorded, "").Move
		c.mustRun(fmt.Sprint("move wait ", move))
		c.reach("move finish %d --accept-loss", move)
		c.reach("upgrade finish")
		c.reach("access enforce --off")
		c.mustRun("user set app on -@dangerous --wait -o json", "user delete app --wait -o json")
	})
}

// TestAScriptGivesOrders uses only JSON, exit codes and time limits, from the creation of a cluster to its freeze.
func TestAScriptGivesOrders(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		ends := func(line string, state cli.OrderState, text string) orderResult {
			t.Helper()
			return c.endsAs(c.startOrder(line), state, text)
		}
		for i := range 4 {
			c.Nodes[c.AddNode()].Name = fmt.Sprint("f-", i)
		}
		ends("init --wait --timeout 2s", cli.OrderFailed, "")
		for i := range c.Nodes {
			c.Start(i)
		}
		if r := c.reach("init --shards 8 --groups 4"); r.Cluster != c.Map().ClusterId {
			t.Errorf("init has printed %s, want the cluster %s", r.stdout, c.Map().ClusterId)
		}
		if r := ends("move wait --balanced", cli.OrderDone, ""); r.Message != goal.BalancedText {
			t.Errorf("move wait has printed %s, want the message %q", r.stdout, goal.BalancedText)
		}

		ends("move pause --for 1h", cli.OrderRecorded, "")
		move := ends(fmt.Sprint("shard move 0 ", 2+(c.Map().Shards[0].Group-1)%4), cli.OrderRecorded, "").Move
		ends(fmt.Sprint("move wait --timeout 2s ", move), cli.OrderFailed, "stopped waiting")
		if r := ends("node scale f 3 --timeout 2s", cli.OrderFailed, "the order stands"); !strings.Contains(r.Message, "f-3 is being drained") {
			t.Errorf("node scale has printed %s, want the steps that it has taken", r.stdout)
		}
		ends("move resume --timeout 1m", cli.OrderDone, "")
		if r := ends(fmt.Sprint("move wait ", move), cli.OrderDone, ""); r.Move != move {
			t.Errorf("move wait has printed %s, want the move %d", r.stdout, move)
		}
		ends("node scale f 3 --timeout 1h", cli.OrderDone, "")
		ends("node scale f 3 --finish --timeout 2s", cli.OrderFailed, "f-3 has not stopped yet")
		if r := <-c.startOrder("node scale other 3 --timeout 1h"); r.code != exitFailed || r.stdout != "" {
			t.Errorf("a refused order exits with %d and prints %q, want 1 and nothing", r.code, r.stdout)
		}
		ends("freeze --timeout 1m", cli.OrderDone, "")
	})
}
