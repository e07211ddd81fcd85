package managecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newRecoverCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "recover [GROUP...]",
		Short: "Force groups that have permanently lost their majority back into service",
		Long: `Force each GROUP back into service after most of its replicas were lost for
good. Acknowledged writes may be lost. If you can bring a lost node back, do
that instead: the groups then continue by themselves and lose nothing.

 1. Run the command without --accept-loss. It changes nothing, and shows which
    replicas are left and what may be lost.
 2. Run it again with --accept-loss. Each group continues from one replica, by
    default the one with the latest log, and gets new replicas on other nodes.
 3. Run "flotilla status". If it says that shards are lost, see
    "flotilla shard remake --help".

With --all, the command takes all groups that have lost their majority.

Step 2 cannot be undone. If a lost node comes back later, it deletes its old
replicas of these groups. Writes that only these replicas had are then gone, and
the node gets new replicas like any other.

A damaged replica is used only if you name its node with --from. The group then
keeps its wrong values, and deletes the keys that it cannot read entirely. The
file lost-keys in the node's data directory names them: restore them from a
backup. This also works for a group with a majority, if all its replicas are
damaged beyond repair and at most one of them still applies writes. If the
group's own records are unreadable, the command fails. Then stop the node, keep
a copy of its data directory, and continue as if no replica were left.

If no replica of a group is left, its keys are lost: see
"flotilla group remove --help".

The config group must have a leader. If it has lost its majority too, recover it
first with "flotilla config recover".`,
		Example: `  flotilla group recover 3
  flotilla group recover 3 --accept-loss
  flotilla group recover --all`,
		Args: cli.CheckArgs,
	}
	from := command.Flags().String("from", "", "continue from the replica on this `NODE` (id or name) instead of the one with the latest log")
	all := command.Flags().Bool("all", false, "recover all groups that have lost their majority")
	acceptLoss := command.Flags().Bool("accept-loss", false, "recover the groups, and accept that writes may be lost")
	command.RunE = func(c *cobra.Command, args []string) error {
		r := groupRecovery{Globals: g, out: c.OutOrStdout(), stderr: c.ErrOrStderr()}
		if err := r.selectGroups(c.Context(), args, *all); err != nil {
			return err
		}
		if *from != "" {
			node, err := g.Cluster.Node(c.Context(), *from)
			if err != nil {
				return err
			}
			r.fromNode = node.GetId()
		}
		recoveries, err := r.inspect(c.Context(), *all)
		if err != nil {
			return err
		}
		r.printAdvice(c.Context(), recoveries)
		if !*acceptLoss {
			return nothingChanged(recoveries)
		}
		g.Order.Groups = r.groups
		g.Pursue(goal.Recovered(recoveries))
		return r.recover(c.Context(), recoveries)
	}
	return cli.AsOrder(g, command, "the groups have leaders again")
}

// groupRecovery runs flotilla group recover.
type groupRecovery struct {
	*cli.Globals
	groups []uint64
	// fromNode is the node to recover from. Zero selects the node with the latest log of each group.
	fromNode uint64
	out      io.Writer
	stderr   io.Writer
}

// selectGroups selects the named groups. With --all, it selects every group without a leader.
func (r *groupRecovery) selectGroups(ctx context.Context, names []string, all bool) error {
	switch {
	case all && len(names) > 0:
		return cli.Usagef("want either GROUP or --all")
	case !all && len(names) == 0:
		return cli.Usagef("missing GROUP; usage: flotilla group recover [GROUP...], or --all")
	}
	for _, name := range names {
		group, err := cli.ParseNumber("GROUP", name)
		if err != nil {
			return err
		}
		if !slices.Contains(r.groups, group) {
			r.groups = append(r.groups, group)
		}
	}
	if !all {
		return nil
	}
	s, err := r.Cluster.Status(ctx, false /* shards */)
	if err != nil {
		return err
	}
	for _, group := range s.GetGroups() {
		if group.GetLeaderNode() == 0 {
			r.groups = append(r.groups, group.GetId())
		}
	}
	if len(r.groups) == 0 {
		return errors.New("all groups have a leader: none needs a recovery")
	}
	return nil
}

// inspect prints the remaining replicas of each group, and changes nothing. A group that cannot be recovered is an
// error. With --all, such a group causes only a warning, as long as another group can be recovered.
func (r *groupRecovery) inspect(ctx context.Context, all bool) (recoveries []*flotillav1.Recovery, err error) {
	for _, group := range r.groups {
		recovery, failure := requestRecovery(ctx, r.Globals, &flotillav1.RecoverGroup{Group: group, Node: r.fromNode}, true /* dryRun */)
		if failure != nil && !all {
			return nil, failure
		}
		if failure != nil {
			err = cmp.Or(err, failure)
			fmt.Fprintf(r.stderr, "flotilla: group %d is left as it is: %s\n", group, admin.OneLine(failure))
			continue
		}
		if len(recoveries) > 0 {
			fmt.Fprintln(r.out)
		}
		if err := printRecovery(r.out, recovery); err != nil {
			return nil, err
		}
		recoveries = append(recoveries, recovery)
	}
	if len(recoveries) == 0 {
		return nil, err
	}
	return recoveries, nil
}

// printAdvice names the missing nodes that are only in maintenance. A recovery must also work without a status.
func (r *groupRecovery) printAdvice(ctx context.Context, recoveries []*flotillav1.Recovery) {
	s, err := r.Cluster.Status(ctx, false /* shards */)
	if err != nil {
		fmt.Fprintln(r.stderr, "flotilla: cannot tell whether a missing node is only in maintenance:", admin.OneLine(err))
		return
	}
	for _, recovery := range recoveries {
		if advice := report.RecoveryAdvice(s, recovery); advice != "" {
			fmt.Fprintf(r.out, "\n%s\n", report.Printable(advice))
		}
	}
}

func nothingChanged(recoveries []*flotillav1.Recovery) error {
	if len(recoveries) == 1 {
		return fmt.Errorf("nothing was changed; add --accept-loss to continue group %d from the replica on node %d", recoveries[0].GetGroup(), recoveries[0].GetNode())
	}
	groups := make([]uint64, len(recoveries))
	for i, recovery := range recoveries {
		groups[i] = recovery.GetGroup()
	}
	return fmt.Errorf("nothing was changed; add --accept-loss to continue groups %s from these replicas", idsText(groups))
}

// recover starts the recovery of each group, from the replica that the method inspect has found. It tries all groups.
// It fails if any recovery does not start, or if inspect has skipped one of the selected groups.
func (r *groupRecovery) recover(ctx context.Context, recoveries []*flotillav1.Recovery) error {
	fmt.Fprintln(r.out)
	failed := len(recoveries) < len(r.groups)
	for _, recovery := range recoveries {
		group := recovery.GetGroup()
		_, err := requestRecovery(ctx, r.Globals, &flotillav1.RecoverGroup{Group: group, Node: recovery.GetNode()}, false /* dryRun */)
		if err != nil && len(r.groups) == 1 {
			return err
		}
		if err != nil {
			fmt.Fprintf(r.stderr, "flotilla: group %d was not recovered: %s\n", group, admin.OneLine(err))
			failed = true
			continue
		}
		fmt.Fprintf(r.out, "group %d is being recovered; flotilla explain group %d shows the progress\n", group, group)
	}
	if failed {
		return cli.ErrSilent
	}
	return nil
}

func requestRecovery(ctx context.Context, g *cli.Globals, r *flotillav1.RecoverGroup, dryRun bool) (*flotillav1.Recovery, error) {
	change := &flotillav1.ChangeClusterRequest{DryRun: dryRun, Change: &flotillav1.ChangeClusterRequest_RecoverGroup{RecoverGroup: r}}
	response, err := admin.Call(ctx, &g.Cluster, flotillav1.ClusterClient.ChangeCluster, change)
	return response.GetRecovery(), err
}

const LostOwnersWarning = `keys that should end with their owner stay if its records are lost; see "Keys of lost owners" in docs/runbooks/recovery.md`

// printRecovery prints which replicas of a group are left and what may be lost.
func printRecovery(out io.Writer, r *flotillav1.Recovery) error {
	fmt.Fprintf(out, "remaining replicas of group %d:\n", r.GetGroup())
	t := cli.NewTable(out, "node", "replica", "last entry", "of term", "known committed", "log")
	var chosen *flotillav1.LocalReplica
	for _, replica := range r.GetReplicas() {
		logState := "complete"
		if replica.GetSuspect() {
			logState = "damaged"
		}
		if replica.GetNodeId() == r.GetNode() {
			chosen = replica
		}
		t.Row(replica.GetNodeId(), replica.GetReplicaId(), replica.GetLastIndex(), replica.GetLastTerm(), replica.GetCommit(), logState)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	var b strings.Builder
	fmt.Fprintf(&b, "\nif the group continues from node %d:\n", r.GetNode())
	fmt.Fprintf(&b, "- acknowledged writes that did not reach node %d are lost; nobody can tell how many\n", r.GetNode())
	b.WriteString("- transactions on keys of several shards may be torn: lost in this group and kept in others, or the reverse\n")
	b.WriteString("- " + LostOwnersWarning + "\n")
	if chosen.GetLastIndex() > chosen.GetCommit() {
		fmt.Fprintf(&b, "- entries %d to %d of its log take effect, although they may never have been committed\n", chosen.GetCommit()+1, chosen.GetLastIndex())
	}
	if chosen.GetSuspect() {
		fmt.Fprintf(&b, "- the log on node %d is damaged: entries in the middle or at the end are missing\n", r.GetNode())
	}
	for _, replica := range r.GetReplicas() {
		switch {
		case replica.GetDifferent():
			fmt.Fprintf(&b, "- the data on node %d differs from what a majority had: "+
				"a group that continues from there keeps the wrong values\n", replica.GetNodeId())
		case replica.GetDamaged():
			fmt.Fprintf(&b, "- a part of the data on node %d is unreadable: a group that continues from there deletes the keys "+
				"in that part, and each large value with a page there. The file lost-keys in that node's data directory will name them. "+
				"If other records are affected, it stays damaged; see flotilla group recover --help\n", replica.GetNodeId())
		}
	}
	if chosen.GetDamaged() && len(r.GetReplicas()) > 1 {
		b.WriteString("- the other replicas are deleted, although they may have good copies: copy their data directories first\n")
	}
	if len(r.GetMoving()) > 0 {
		fmt.Fprintf(&b, "- shards %s are moving to or from the group\n", idsText(r.GetMoving()))
	}
	fmt.Fprintf(&b, "- if the replica on node %d does not know that a shard has moved, two groups or none may serve that shard for a while: check flotilla status\n", r.GetNode())
	if len(r.GetLostNodes()) > 0 {
		fmt.Fprintf(&b, "- nodes %s do not answer; if one of them still runs behind a broken network, stop it, because it may answer clients with old data\n", idsText(r.GetLostNodes()))
	}
	_, err := io.WriteString(out, b.String())
	return err
}
