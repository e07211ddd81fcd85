package inspectcmd

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func NewStatusCommand(g *cli.Globals) *cobra.Command {
	command := cli.WithOutput(g, &cobra.Command{
		Use:   "status",
		Short: "Show the state of nodes, groups and moves",
		Long: `Show how many more nodes may fail, the nodes, the groups with their leaders and
replicas, the progress of copies, problems and warnings. The exit code is 0 if a
node responds, even if the cluster has problems.

For scripts and rolling restarts, use --check. It prints only problems and
warnings, and exits with 1 if there is a problem:
  - data is not served, for example because a group has no leader or no room;
  - redundancy is reduced: a node is down or not ready, a replica is behind or
    damaged, or too many replicas of a group are in one zone;
  - a restart would fail, for example because a certificate has expired.
A warning is anything else that does harm, now or later. Copies and moves that
make progress are neither. See also "flotilla node can-stop".`,
		Example: `  flotilla status
  flotilla status --check || echo "the cluster needs attention"`,
	}, cli.GetSteadyStatus, cli.ToStatusJSON, printStatus)
	addCheckFlag(g, command)
	return command
}

const (
	// StatusMovesMax limits the moves that status prints. A new group may cause thousands.
	StatusMovesMax = 10
	// statusLinesMax limits the lines of each list of messages that status prints, such as the warnings.
	statusLinesMax = 20
)

func printStatus(out io.Writer, s *flotillav1.ClusterStatus) error {
	fmt.Fprintf(out, "cluster %s  config %d  shards %d", s.ClusterId, s.ConfigNum, s.ShardsTotal)
	if hash := mapcodec.DecodeHash(s.Hash); hash != shardmap.XXHash {
		fmt.Fprintf(out, "  hash %v", hash)
	}
	if s.ClusterName != "" {
		fmt.Fprintf(out, "  name %s", s.ClusterName)
	}
	fmt.Fprintln(out)
	health := report.Judge(s, time.Now())
	if survivalText := health.Survival.Text(s); survivalText != "" {
		fmt.Fprintln(out, survivalText)
	}
	printHolds(out, s.Holds)
	for _, line := range slices.Concat(report.MaintenanceTexts(s), report.DrainTexts(s)) {
		fmt.Fprintln(out, line)
	}
	if p := report.ProgressOf(s); p != nil {
		fmt.Fprintln(out, p.Text)
	}
	fmt.Fprintln(out)
	if err := PrintNodes(out, s, false /* withDetails */); err != nil {
		return err
	}
	fmt.Fprintln(out)
	if err := PrintGroups(out, s.Groups); err != nil {
		return err
	}
	if len(s.Moves) > 0 {
		fmt.Fprintln(out)
		if err := cli.PrintMoves(out, s.Moves[:min(len(s.Moves), StatusMovesMax)]); err != nil {
			return err
		}
		if hidden := len(s.Moves) - StatusMovesMax; hidden > 0 {
			fmt.Fprintf(out, "... and %d more: see flotilla move list\n", hidden)
		}
	}
	if backupTime := cli.LastBackupText(s); backupTime != "" {
		fmt.Fprintf(out, "\nlast backup: %s\n", backupTime)
	}
	printVerification(out, s)
	if closed, ok := report.ClosedStateOfCluster(s, time.Now()); ok {
		fmt.Fprintf(out, "\n%s\n", closed.Text())
	}
	printConcerns(out, s, health)
	for _, what := range s.Advice {
		fmt.Fprintf(out, "\nadvice: %s\n", what)
	}
	if next := nextLevel(s); next > 0 {
		fmt.Fprintf(out, "\nall nodes support feature level %d: see flotilla upgrade status\n", next)
	}
	if advice := report.QuorumAdvice(s); advice != "" {
		fmt.Fprintf(out, "\n%s\n", advice)
	}
	return nil
}

// printHolds prints a line for the pause and one for the cancellation, if they are in force.
func printHolds(out io.Writer, holds *flotillav1.CopyHolds) {
	for _, h := range []*report.Hold{report.PauseOf(holds, time.Now()), report.CancellationOf(holds, time.Now())} {
		if h != nil {
			fmt.Fprintln(out, h.Text)
		}
	}
}

// printConcerns prints the problems and warnings, and what else the cluster waits for.
func printConcerns(out io.Writer, s *flotillav1.ClusterStatus, h report.Health) {
	printBlock := func(prefix string, lines []string) {
		if len(lines) > 0 {
			fmt.Fprintln(out)
		}
		for _, line := range lines[:min(len(lines), statusLinesMax)] {
			fmt.Fprintln(out, prefix+report.Printable(line))
		}
		if hidden := len(lines) - statusLinesMax; hidden > 0 {
			fmt.Fprintf(out, "... and %d more: see -o json\n", hidden)
		}
	}
	problems := h.Texts(report.Problem)
	if report.ProgressOf(s) == nil { // While copies are running, WaitingFor only lists their steps.
		isProblem := func(what string) bool { return slices.Contains(problems, "waiting for: "+what) }
		printBlock("waiting for: ", slices.DeleteFunc(slices.Clone(s.WaitingFor), isProblem))
	}
	shortWaits := slices.DeleteFunc(slices.Clone(s.TxnWaits), report.IsTxnProblem)
	printBlock("", report.ConvertAll(shortWaits, func(w *flotillav1.TxnWait) string { return report.TxnWaitText(s, w) }))
	printBlock("", report.StoreNotes(s))
	printBlock("problem: ", problems)
	printBlock("warning: ", h.Texts(report.Warning))
}

// printVerification prints when all data was last verified, and what was found.
func printVerification(out io.Writer, s *flotillav1.ClusterStatus) {
	if s.Verification == nil {
		return
	}
	fmt.Fprintf(out, "\nlast verified: %s\n", report.VerifiedText(s.Verification, func(t time.Time) string { return t.UTC().Format(time.RFC3339) }))
	for _, line := range report.RecentFindings(s, time.Now()) {
		fmt.Fprintf(out, "  %s\n", line)
	}
	cli.PrintLosses(out, report.Losses(s))
}

// PrintNodes prints a table of the nodes. The columns for versions and maintenance are optional, because the table is wide.
func PrintNodes(out io.Writer, s *flotillav1.ClusterStatus, withDetails bool) error {
	nodes, hasUnknownSize := s.Nodes, report.NodesOfUnknownSize(s)
	columns := []string{"node", "name", "state", "zone", "addr", "resp", "http", "leaders", "replicas"}
	if withDetails {
		columns = append(columns, "version", "protocol", "level")
	}
	columns = append(columns, "stored", "led")
	withMaintenance := withDetails && slices.ContainsFunc(nodes, func(n *flotillav1.NodeStatus) bool { return n.MaintenanceUntilMs != 0 })
	if withMaintenance {
		columns = append(columns, "maintenance-until")
	}
	t := cli.NewTable(out, columns...)
	for _, n := range nodes {
		zone := cmp.Or(n.Node.GetZone(), "-")
		cells := []any{n.Node.GetId(), n.Node.GetName(), n.Node.GetState(), zone, n.Node.GetAddr(), n.Node.GetRespAddr(), n.Node.GetHttpAddr(), cli.CountText(n.Leaders), cli.CountText(n.Replicas)}
		if withDetails {
			cells = append(cells, cmp.Or(n.Version, "-"), cli.IDText(uint64(n.Protocol)), cli.IDText(uint64(n.Level)))
		}
		stored := SizeCell(n.StoredBytes)
		if hasUnknownSize[n.Node.GetId()] {
			stored = "-"
		}
		cells = append(cells, stored, SizeCell(n.LedBytes))
		if withMaintenance {
			cells = append(cells, cmp.Or(report.MaintenanceEnd(n), "-"))
		}
		t.Row(cells...)
	}
	return t.Flush()
}

// SizeCell formats a size without a space, so that scripts can split a table at spaces.
func SizeCell(bytes uint64) string { return strings.ReplaceAll(bytesize.Text(bytes), " ", "") }

func PrintGroups(out io.Writer, groups []*flotillav1.GroupStatus) error {
	t := cli.NewTable(out, "group", "leader", "term", "shards", "replicas (node:role, lag)")
	for _, group := range groups {
		var replicas []string
		for _, r := range group.Replicas {
			cell := fmt.Sprintf("%d:%s,%s", r.NodeId, r.Role, cli.CountText(r.MatchLag))
			if r.Damaged {
				cell += ",damaged"
			}
			replicas = append(replicas, cell)
		}
		t.Row(group.Id, cli.IDText(group.LeaderNode), cli.CountText(group.Term), group.Shards, strings.Join(replicas, " "))
	}
	return t.Flush()
}

// nextLevel returns the level that the cluster could be raised to. It returns 0 if the cluster already has the
// highest level that all nodes support, or if a node's level is unknown.
func nextLevel(s *flotillav1.ClusterStatus) uint32 {
	next := uint32(math.MaxUint32)
	for _, n := range s.Nodes {
		if n.Node.GetState() != "removed" {
			next = min(next, n.Protocol)
		}
	}
	if len(s.Nodes) == 0 || next <= s.Level {
		return 0
	}
	return next
}
