package admin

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

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/nodename"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// Scaler scales a cluster down to the nodes Name-0 to Name-(KeepCount-1), as in a Kubernetes StatefulSet.
type Scaler struct {
	Cluster   *Client
	Name      string
	KeepCount uint64
	// Out receives a line for each completed step, and Stderr receives one for each wait.
	Out, Stderr io.Writer
	// Confirm is called before nodes are drained or removed. If it returns an error, the step is not taken.
	Confirm func(report.Order) error
	// WaitEmpty blocks until a node has no replicas.
	WaitEmpty func(ctx context.Context, node uint64) error
}

// ordinalOf returns the number at the end of a node's name. It returns false unless the name has the form
// Name-NUMBER. A node whose name another one has taken keeps its number, because its volume may be back in that pod.
func (s *Scaler) ordinalOf(n *flotillav1.Node) (uint64, bool) {
	name, _ := nodename.Original(n.GetName(), n.GetId())
	return s.ordinalIn(name)
}

func (s *Scaler) ordinalIn(name string) (uint64, bool) {
	text, ok := strings.CutPrefix(name, s.Name+"-")
	i, err := strconv.ParseUint(text, 10, 64)
	return i, ok && err == nil && strconv.FormatUint(i, 10) == text
}

// dnsTimeout limits the DNS lookups of KeepsAllPods.
const dnsTimeout = 10 * time.Second

// KeepsAllPods reports whether scaling would keep every pod of a headless Kubernetes service. That includes a service
// without pods, as before the first installation. It returns false if DNS gives no clear result.
func (s *Scaler) KeepsAllPods(ctx context.Context, service string) bool {
	ctx, cancel := context.WithTimeout(ctx, dnsTimeout)
	defer cancel()
	var dnsErr *net.DNSError
	if _, err := net.DefaultResolver.LookupHost(ctx, service); errors.As(err, &dnsErr) && dnsErr.IsNotFound {
		return true // The service has no pods.
	}
	_, pods, err := net.DefaultResolver.LookupSRV(ctx, "grpc", "tcp", service)
	return err == nil && len(pods) > 0 && !slices.ContainsFunc(pods, func(pod *net.SRV) bool {
		name, _, _ := strings.Cut(pod.Target, ".")
		i, numbered := s.ordinalIn(name)
		return !numbered || i >= s.KeepCount
	})
}

// undrainKept ends any drain of the nodes that are kept. It returns the other nodes, highest number first.
func (s *Scaler) undrainKept(ctx context.Context) (others []*flotillav1.Node, m *flotillav1.ShardMap, err error) {
	m, err = s.Cluster.Map(ctx)
	if err != nil {
		return nil, nil, err
	}
	isMember := func(n *flotillav1.Node) bool { _, numbered := s.ordinalOf(n); return numbered && n.State != "removed" }
	if !slices.ContainsFunc(m.Nodes, isMember) { // Without this check, a typo in Name would let the caller stop nodes with data.
		return nil, nil, fmt.Errorf("there is no node %s-0, %s-1 and so on: see flotilla node list", s.Name, s.Name)
	}
	for _, n := range m.Nodes {
		i, numbered := s.ordinalOf(n)
		switch {
		case !numbered || n.State == "removed":
		case i >= s.KeepCount:
			others = append(others, n)
		case n.State == "draining":
			if err := s.drain(ctx, n, true /* undo */); err != nil {
				return nil, nil, err
			}
			fmt.Fprintf(s.Out, "node %s is kept and no longer being drained\n", n.Name)
		}
	}
	slices.SortFunc(others, func(a, b *flotillav1.Node) int {
		first, _ := s.ordinalOf(b)
		second, _ := s.ordinalOf(a)
		return int(first) - int(second)
	})
	return others, m, nil
}

// Prepare drains the nodes that are not kept, and waits until they have no replicas.
func (s *Scaler) Prepare(ctx context.Context) error {
	var emptied []uint64
	others, m, err := s.undrainKept(ctx)
	for err == nil {
		if err := s.empty(ctx, others, m); err != nil {
			return err
		}
		// If a pod has lost its disk meanwhile, a new node has its name, and may have received replicas.
		emptied = append(emptied, orderWithout(others).LeavingNodes...)
		others, m, err = s.undrainKept(ctx)
		others = slices.DeleteFunc(others, func(n *flotillav1.Node) bool { return slices.Contains(emptied, n.Id) })
		if len(others) == 0 {
			break
		}
	}
	return err
}

// empty drains nodes, and waits until they have no replicas.
func (s *Scaler) empty(ctx context.Context, others []*flotillav1.Node, m *flotillav1.ShardMap) error {
	for _, n := range others {
		if groups := groupsOn(m, n.Id); n.State == "down" && len(groups) > 0 {
			return fmt.Errorf("node %s is down and still has replicas of groups %s: start it again, or run flotilla node remove %s if it is lost", n.Name, phrase.IDs(groups), n.Name)
		}
	}
	if err := s.Confirm(orderWithout(others)); err != nil {
		return err
	}
	var draining []*flotillav1.Node
	for _, n := range others {
		// A drain that has begun is ordered again, because that resumes it after a cancellation.
		if n.State == "down" {
			continue
		}
		if err := s.drain(ctx, n, false /* undo */); err != nil {
			for _, n := range draining {
				if undoErr := s.drain(ctx, n, true /* undo */); undoErr != nil {
					return fmt.Errorf("%w; node %s is still being drained: %w", err, n.Name, undoErr)
				}
			}
			return fmt.Errorf("cannot keep only %s: %w", phrase.Count(s.KeepCount, "node"), err)
		}
		if n.State == "up" {
			draining = append(draining, n)
		}
	}
	for _, n := range others {
		if n.State == "up" {
			fmt.Fprintf(s.Out, "node %s is being drained\n", n.Name)
		}
		if err := s.WaitEmpty(ctx, n.Id); err != nil {
			return err
		}
		fmt.Fprintf(s.Out, "node %s has no replicas and may stop\n", n.Name)
	}
	return nil
}

// Finish waits for each node that is not kept to stop, and removes it. If a node was stopped without a drain, its
// replicas are rebuilt elsewhere before the next node is removed.
func (s *Scaler) Finish(ctx context.Context) error {
	others, m, err := s.undrainKept(ctx)
	if err != nil {
		return err
	}
	if err := s.Confirm(orderWithout(others)); err != nil {
		return err
	}
	// An earlier run may have ended before the replicas of a node that it removed were rebuilt.
	if len(others) > 0 {
		for _, id := range removedMembers(m) {
			if err := s.WaitEmpty(ctx, id); err != nil {
				return err
			}
		}
	}
	for _, n := range others {
		if err := s.waitStopped(ctx, n); err != nil {
			return err
		}
		r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RemoveNode{RemoveNode: n.Id}}
		if err := s.change(ctx, r); err != nil {
			return err
		}
		if err := s.WaitEmpty(ctx, n.Id); err != nil {
			return err
		}
		fmt.Fprintf(s.Out, "node %s is removed\n", n.Name)
	}
	return nil
}

// removedMembers returns the removed nodes that are still members of a group. A map does not list removed nodes.
func removedMembers(m *flotillav1.ShardMap) (nodes []uint64) {
	isKnown := make(map[uint64]bool)
	for _, n := range m.Nodes {
		isKnown[n.Id] = true
	}
	for _, g := range m.Groups {
		for _, member := range g.Members {
			if !isKnown[member.NodeId] {
				isKnown[member.NodeId] = true
				nodes = append(nodes, member.NodeId)
			}
		}
	}
	return nodes
}

// orderWithout describes the departure of the given nodes, for Scaler.Confirm.
func orderWithout(nodes []*flotillav1.Node) report.Order {
	return report.Order{LeavingNodes: report.ConvertAll(nodes, (*flotillav1.Node).GetId)}
}

// stopPollInterval is the interval at which waitStopped polls the map.
const stopPollInterval = 200 * time.Millisecond

// waitStopped waits until the cluster has noticed that a node has stopped.
func (s *Scaler) waitStopped(ctx context.Context, n *flotillav1.Node) error {
	for printed := false; ; printed = true {
		m, err := s.Cluster.Map(ctx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(m.Nodes, func(other *flotillav1.Node) bool { return other.Id == n.Id })
		if i < 0 || m.Nodes[i].State == "down" || m.Nodes[i].State == "removed" {
			return nil
		}
		if !printed {
			fmt.Fprintf(s.Stderr, "flotilla: waiting for node %s to stop\n", n.Name)
		}
		if tick.Sleep(ctx, stopPollInterval) != nil {
			return fmt.Errorf("node %s has not stopped yet, and is not removed", n.Name)
		}
	}
}

func (s *Scaler) drain(ctx context.Context, n *flotillav1.Node, undo bool) error {
	r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: n.Id}}
	if undo {
		r.Change = &flotillav1.ChangeClusterRequest_UndrainNode{UndrainNode: n.Id}
	}
	return s.change(ctx, r)
}

func (s *Scaler) change(ctx context.Context, r *flotillav1.ChangeClusterRequest) error {
	_, err := Call(ctx, s.Cluster, flotillav1.ClusterClient.ChangeCluster, r)
	return err
}
