package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newScaleCommand(g *globals) *cobra.Command {
	scale := &cobra.Command{
		Use:   "scale NAME COUNT",
		Short: "Move all data to the first COUNT of numbered nodes",
		Long: `For nodes that are numbered from 0, as NAME-0, NAME-1 and so on in a Kubernetes
StatefulSet: keep the first COUNT of them. There are two steps, and you stop the
other nodes in between:

  flotilla node scale NAME COUNT           drains the other nodes, and returns
                                           when they have no replicas left
  flotilla node scale NAME COUNT --finish  waits until the other nodes have
                                           stopped, and removes them for good

Both steps end the drain of nodes that are kept. If too few nodes would be left,
the first step fails and changes nothing. Both steps can be interrupted and run
again, also with another COUNT.

Nodes that you add need no such step: start them with --join.`,
		Example: `  flotilla node scale flotilla 3
  flotilla node scale flotilla 3 --finish`,
		Args: checkArgs,
	}
	finish := scale.Flags().Bool("finish", false, "remove the other nodes after they have stopped")
	service := scale.Flags().String("service", "", "`HOST` name of the pods' headless service. If no node answers, the command succeeds if DNS shows no pod to remove")
	addYesFlag(scale)
	scale.RunE = func(c *cobra.Command, args []string) error {
		count, err := number("COUNT", args[1])
		if err != nil {
			return err
		}
		if count == 0 {
			return usagef("COUNT 0: want at least 1")
		}
		s := scaling{globals: g, name: args[0], count: count, out: c.OutOrStdout(), notes: c.ErrOrStderr()}
		s.announce = func(o report.Order) error { return announceOrder(c, g, o) }
		if *finish {
			return s.finish(c.Context())
		}
		if *service != "" {
			if _, err := getMap(c.Context(), g); err != nil && s.keepsAll(c.Context(), *service) {
				fmt.Fprintf(s.out, "no pod is to be removed; the cluster does not answer: %s\n", oneLine(err))
				return nil
			}
		}
		return s.prepare(c.Context())
	}
	return scale
}

// scaling keeps the first count of the nodes name-0, name-1, ...
type scaling struct {
	*globals
	name  string
	count uint64
	out   io.Writer
	notes io.Writer
	// announce is called before nodes are drained or removed.
	announce func(report.Order) error
}

// numberOf returns the number of a node with one of the names.
func (s *scaling) numberOf(n *flotillav1.Node) (uint64, bool) { return s.numberIn(n.GetName()) }

func (s *scaling) numberIn(name string) (uint64, bool) {
	text, ok := strings.CutPrefix(name, s.name+"-")
	i, err := strconv.ParseUint(text, 10, 64)
	return i, ok && err == nil && strconv.FormatUint(i, 10) == text
}

// podsTimeout limits the questions to DNS.
const podsTimeout = 10 * time.Second

// keepsAll reports whether a headless service of Kubernetes has no pod that would be removed. This is
// so before the first installation. It returns false if DNS does not tell.
func (s *scaling) keepsAll(ctx context.Context, service string) bool {
	ctx, cancel := context.WithTimeout(ctx, podsTimeout)
	defer cancel()
	var unknown *net.DNSError
	if _, err := net.DefaultResolver.LookupHost(ctx, service); errors.As(err, &unknown) && unknown.IsNotFound {
		return true // it has no pods
	}
	_, pods, err := net.DefaultResolver.LookupSRV(ctx, "grpc", "tcp", service)
	return err == nil && len(pods) > 0 && !slices.ContainsFunc(pods, func(pod *net.SRV) bool {
		name, _, _ := strings.Cut(pod.Target, ".")
		i, numbered := s.numberIn(name)
		return !numbered || i >= s.count
	})
}

// undrain ends the drain of the nodes that are kept. It returns the others, the highest number
// first.
func (s *scaling) undrain(ctx context.Context) (others []*flotillav1.Node, m *flotillav1.ShardMap, err error) {
	m, err = getMap(ctx, s.globals)
	if err != nil {
		return nil, nil, err
	}
	known := func(n *flotillav1.Node) bool { _, numbered := s.numberOf(n); return numbered && n.State != "removed" }
	if !slices.ContainsFunc(m.Nodes, known) { // a typing error, after which nodes with data would be stopped
		return nil, nil, fmt.Errorf("there is no node %s-0, %s-1 and so on: see flotilla node list", s.name, s.name)
	}
	for _, n := range m.Nodes {
		i, numbered := s.numberOf(n)
		switch {
		case !numbered || n.State == "removed":
		case i >= s.count:
			others = append(others, n)
		case n.State == "draining":
			if err := s.drain(ctx, n, true); err != nil {
				return nil, nil, err
			}
			fmt.Fprintf(s.out, "node %s is kept and no longer being drained\n", n.Name)
		}
	}
	slices.SortFunc(others, func(a, b *flotillav1.Node) int {
		first, _ := s.numberOf(b)
		second, _ := s.numberOf(a)
		return int(first) - int(second)
	})
	return others, m, nil
}

// prepare drains the other nodes.
func (s *scaling) prepare(ctx context.Context) error {
	others, m, err := s.undrain(ctx)
	if err != nil {
		return err
	}
	for _, n := range others {
		if groups, _ := replicasOn(m, n.Id); n.State == "down" && len(groups) > 0 {
			return fmt.Errorf("node %s is down and still has replicas of groups %s: start it again, or run flotilla node remove %s if it is lost", n.Name, idsText(groups), n.Name)
		}
	}
	if err := s.announce(orderWithout(others)); err != nil {
		return err
	}
	var begun []*flotillav1.Node
	for _, n := range others {
		if n.State != "up" {
			continue
		}
		if err := s.drain(ctx, n, false); err != nil {
			for _, n := range begun {
				if backErr := s.drain(ctx, n, true); backErr != nil {
					return fmt.Errorf("%w; node %s is still being drained: %w", err, n.Name, backErr)
				}
			}
			return fmt.Errorf("cannot keep only %s: %w", report.Counted(int(s.count), "node"), err)
		}
		begun = append(begun, n)
	}
	for _, n := range others {
		if n.State == "up" {
			fmt.Fprintf(s.out, "node %s is being drained\n", n.Name)
		}
		if err := waitEmpty(ctx, s.globals, n.Id, s.notes); err != nil {
			return err
		}
		fmt.Fprintf(s.out, "node %s has no replicas and may stop\n", n.Name)
	}
	return nil
}

// finish removes the other nodes one after the other. If one was stopped without being
// drained, its replicas are made on other nodes before the next node is removed.
func (s *scaling) finish(ctx context.Context) error {
	others, _, err := s.undrain(ctx)
	if err != nil {
		return err
	}
	if err := s.announce(orderWithout(others)); err != nil {
		return err
	}
	for _, n := range others {
		if err := s.waitStopped(ctx, n); err != nil {
			return err
		}
		r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RemoveNode{RemoveNode: n.Id}}
		if err := s.change(ctx, r); err != nil {
			return err
		}
		if err := waitEmpty(ctx, s.globals, n.Id, s.notes); err != nil {
			return err
		}
		fmt.Fprintf(s.out, "node %s is removed\n", n.Name)
	}
	return nil
}

func orderWithout(nodes []*flotillav1.Node) report.Order {
	return report.Order{Without: report.Each(nodes, (*flotillav1.Node).GetId)}
}

// waitStopped waits until the cluster has noticed that a node has stopped.
func (s *scaling) waitStopped(ctx context.Context, n *flotillav1.Node) error {
	for told := false; ; told = true {
		m, err := getMap(ctx, s.globals)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(m.Nodes, func(other *flotillav1.Node) bool { return other.Id == n.Id })
		if i < 0 || m.Nodes[i].State == "down" || m.Nodes[i].State == "removed" {
			return nil
		}
		if !told {
			fmt.Fprintf(s.notes, "flotilla: waiting for node %s to stop\n", n.Name)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("node %s has not stopped yet, and is not removed", n.Name)
		case <-time.After(movesLook):
		}
	}
}

func (s *scaling) drain(ctx context.Context, n *flotillav1.Node, back bool) error {
	r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: n.Id}}
	if back {
		r.Change = &flotillav1.ChangeClusterRequest_UndrainNode{UndrainNode: n.Id}
	}
	return s.change(ctx, r)
}

func (s *scaling) change(ctx context.Context, r *flotillav1.ChangeClusterRequest) error {
	_, err := ask(ctx, s.globals, flotillav1.ClusterClient.ChangeCluster, r)
	return err
}
