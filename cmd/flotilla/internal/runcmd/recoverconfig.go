package runcmd

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/raft"
)

func NewRecoverConfigCommand() *cobra.Command {
	command := &cobra.Command{
		Use:   "recover",
		Short: "Force a config group that has permanently lost its majority back into service",
		Long: `Force the config group (group 1) back into service after most of its replicas
were lost for good. Its latest decisions may be lost, such as a drain. If you
can bring a lost node back, do that instead: the group then continues by itself
and loses nothing.

The command works offline, on the data directories of stopped nodes. So the
whole cluster is down from step 1 to step 5, including the groups that still have
their majority.

 1. Stop all remaining nodes.
 2. Run the command on each data directory, with --data-dir only. It changes
    nothing, and shows the last entry of the config group on that node.
 3. Choose the node with the highest term, and among several of these the one
    with the highest last entry. Leave out nodes whose log or state is damaged,
    unless no other is left. Run the command there with --accept-loss, and for a
    damaged state also with --use-damaged. It prints the command for step 4.
 4. Run that command on every other data directory.
 5. Start all nodes, and restart programs that use the Go client. Change no user
    until all have started, because they bring back the newest users.
 6. Run "flotilla status". Recover groups without a leader with
    "flotilla group recover". Then remove the lost nodes with
    "flotilla node remove".
 7. If you make backups, run "flotilla backup create LOCATION --take-over" once.

The nodes now form a new cluster with a new id. Use --accept-loss on one node
only: on two nodes it makes two clusters, which never join again. If you notice
the mistake before step 5, repeat step 4 with --instead.`,
		Example: `  flotilla config recover --data-dir /var/lib/flotilla/n1
  flotilla config recover --data-dir /var/lib/flotilla/n1 --accept-loss
  flotilla config recover --data-dir /var/lib/flotilla/n2 --follow OLD/NEW`,
		Args: cli.CheckArgs,
	}
	dir := command.Flags().String("data-dir", "", "`DIR` with the data of a stopped node (required)")
	acceptLoss := command.Flags().Bool("accept-loss", false, "continue the config group from this node, and accept that decisions may be lost")
	useDamaged := command.Flags().Bool("use-damaged", false, "with --accept-loss, continue from this node although its state is damaged")
	follow := command.Flags().String("follow", "", "make this node follow the recovery on another node; use the `VALUE` that --accept-loss printed there")
	instead := command.Flags().Bool("instead", false, "with --follow, give up another recovery for which this node was prepared by mistake")
	lastEntry := command.Flags().String("last-entry", "", "with --follow, refuse if this node has a later entry than `TERM:INDEX`, the last one of the recovered node")
	if err := command.MarkFlagRequired("data-dir"); err != nil {
		panic(err)
	}
	command.MarkFlagsMutuallyExclusive("accept-loss", "follow")
	command.RunE = func(c *cobra.Command, _ []string) error {
		out := c.OutOrStdout()
		if *instead && *follow == "" {
			return cli.Usagef("--instead needs --follow")
		}
		if *lastEntry != "" && *follow == "" {
			return cli.Usagef("--last-entry needs --follow")
		}
		if *follow != "" {
			return followRecovery(out, *dir, *follow, *lastEntry, *instead)
		}
		remains, err := node.InspectConfig(*dir)
		if err != nil {
			return err
		}
		printRemains(out, remains)
		if !*acceptLoss && remains.Replica == 0 {
			return errors.New("nothing was changed; this node has no replica of the config group: use the data directory of a node that has one")
		}
		if !*acceptLoss && remains.Follow != "" {
			return errors.New("nothing was changed; the config group was already recovered from this node: use --accept-loss again only if it has lost its majority since")
		}
		if !*acceptLoss && remains.Damaged {
			return fmt.Errorf("nothing was changed; if no node has a whole replica, copy the data directory, "+
				"and use --accept-loss --use-damaged to continue the config group from node %s", remains.Name)
		}
		if !*acceptLoss {
			return fmt.Errorf("nothing was changed; add --accept-loss to continue the config group from node %s", remains.Name)
		}
		recoverConfig := node.RecoverConfig
		if *useDamaged && remains.Damaged {
			recoverConfig = node.RecoverDamagedConfig
			// The printed command then names term 0 for the last entry. So a node with an intact replica refuses to follow this
			// recovery, unless the operator leaves out --last-entry.
			remains.LastTerm = 0
			if remains.Unreadable && !remains.Replayable { // The users then come from the node's shard map.
				remains.Last = raft.Index(remains.Access.Revision)
			}
		}
		followValue, err := recoverConfig(*dir)
		if err != nil {
			return err
		}
		// The node may have fetched a shard map that its own replica had not reached.
		saveNewerUsers(out, *dir, remains, remains.Last)
		_, err = fmt.Fprintf(out, "\nthe config group continues from this node. Run this on the data directory of each other remaining node:\n"+
			"  flotilla config recover --data-dir DIR --last-entry %d:%d --follow %s\nThen start all nodes and run flotilla status.\n"+
			"If you make backups, run flotilla backup create LOCATION --take-over once: they belong to the cluster id from before.\n",
			remains.LastTerm, remains.Last, followValue)
		return err
	}
	return command
}

// followRecovery makes the node in dir follow a recovery. The argument lastEntry may be empty.
func followRecovery(out io.Writer, dir, follow, lastEntry string, instead bool) error {
	var term raft.Term
	var index raft.Index
	if _, err := fmt.Sscanf(lastEntry+"\n", "%d:%d\n", &term, &index); err != nil && lastEntry != "" {
		return cli.Usagef("--last-entry %q: want TERM:INDEX", lastEntry)
	}
	remains, err := node.InspectConfig(dir)
	if lastEntry != "" {
		if err != nil {
			return fmt.Errorf("cannot compare the logs (leave out --last-entry to follow anyway): %w", err)
		}
		if err := checkNoLaterLog(remains, follow, term, index); err != nil {
			return err
		}
	}
	followConfig := node.FollowConfig
	if instead {
		followConfig = node.FollowConfigInstead
	}
	if err := followConfig(dir, follow); err != nil {
		return err
	}
	// The node keeps its users until it starts. If it has followed before, it may have started since.
	if remains != nil && !strings.HasSuffix(follow, "/"+remains.ClusterID) {
		saveNewerUsers(out, dir, remains, index)
	}
	_, err = fmt.Fprintln(out, "this node now belongs to the recovered cluster: start it")
	return err
}

// checkNoLaterLog returns an error if following a recovery would delete a log of the config group that is more
// recent than the recovered node's, which ends with the given entry. A damaged log or state does not count, because it is the
// last choice for a recovery.
func checkNoLaterLog(r *node.Remains, follow string, term raft.Term, index raft.Index) error {
	oldCluster, newCluster, _ := strings.Cut(follow, "/")
	followsOldCluster := r.ClusterID != newCluster && strings.HasPrefix(r.Follow, oldCluster+"/")
	sameHistory := r.ClusterID == oldCluster || followsOldCluster
	hasLaterLog := r.LastTerm > term || (r.LastTerm == term && r.Last > index)
	if !sameHistory || !hasLaterLog || r.Cut || r.Damaged {
		return nil
	}
	if term == 0 {
		return fmt.Errorf("nothing was changed: node %s has a whole replica, and the recovered node had a damaged one. "+
			"If you have not started the nodes yet, recover from this one with --accept-loss, and let all others follow "+
			"with --instead. To give up this replica, leave out --last-entry", r.Name)
	}
	return fmt.Errorf("nothing was changed: node %s has a later log (term %d, last entry %d) than the recovered node. "+
		"If you have not started the nodes yet, recover from this one with --accept-loss, and let all others follow "+
		"with --instead. To give up the later entries, leave out --last-entry", r.Name, r.LastTerm, r.Last)
}

// printRemains prints the config group's replica in a data directory, and what a recovery from it would lose.
func printRemains(out io.Writer, r *node.Remains) {
	fmt.Fprintf(out, "node %d (%s) of cluster %s\n", r.Node, r.Name, r.ClusterID)
	if r.Follow != "" {
		fmt.Fprintf(out, "the config group was already recovered from this node; nodes that have not followed yet need --follow %s\n", r.Follow)
	}
	if r.Replica == 0 {
		fmt.Fprintln(out, "no replica of the config group")
		return
	}
	voters := make([]string, len(r.Voters))
	for i, m := range r.Voters {
		voters[i] = fmt.Sprint(m.Node)
	}
	votersText := "unknown"
	if len(voters) > 0 {
		votersText = "on nodes " + strings.Join(voters, ", ")
	}
	fmt.Fprintf(out, "replica of the config group: term %d, last entry %d, voters %s\n", r.LastTerm, r.Last, votersText)
	if r.Cut {
		fmt.Fprintln(out, "its log is damaged: entries in the middle or at the end are missing")
	}
	switch {
	case r.Damaged && r.Replayable:
		fmt.Fprintln(out, "its state is damaged: --use-damaged computes it again from the log")
	case r.Unreadable:
		fmt.Fprintln(out, "its state is damaged and cannot be read: --use-damaged rebuilds it from the node's shard map.\n"+
			"That keeps nodes, groups, shards and users. It loses events, pins, drains, and the settings groups,\n"+
			"leader-zone and replace-after, and it turns balancing off")
	case r.Damaged:
		fmt.Fprintln(out, "its state is marked as damaged: with --use-damaged, users, settings or the shard map may be wrong")
	}
	if s := r.State; s.Initialised() {
		fmt.Fprintf(out, "state as of entry %d (%s): %d nodes, %d groups and %d shards\n", s.Applied, time.UnixMilli(s.Time).UTC().Format(time.RFC3339), len(s.Nodes), len(s.Groups), len(s.Shards))
	}
	fmt.Fprintln(out, "if the config group continues from this node:\n"+
		"- decisions that did not reach this node are lost\n"+
		"- a deleted user or an old password may work again, unless another node knows of the change\n"+
		"- programs that use the Go client fail until you restart them\n"+
		"- nodes, groups and shard moves that this node does not know are found again when their nodes start\n"+
		"- repeat commands that may be lost, such as a drain or a removal")
}
