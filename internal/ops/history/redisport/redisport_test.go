package redisport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These replies make a fakePort misbehave.
const (
	hangUp     = "hang up"
	staySilent = ""
)

// fakePort is the Redis port of node 1. It gives the same reply to all commands but INFO. A client picks GET or MGET at
// random, so MGET gets a value as an array of one.
type fakePort struct {
	clusterID, reply string
	isClosed         bool
}

func (f *fakePort) connect(context.Context, string, string) (net.Conn, error) {
	if f.isClosed {
		return nil, syscall.ECONNREFUSED
	}
	near, far := net.Pipe()
	go f.serve(far)
	return near, nil
}

// serve relies on net.Pipe to deliver each write in one read.
func (f *fakePort) serve(conn net.Conn) {
	defer conn.Close()
	for buffer := make([]byte, 1<<16); ; {
		n, err := conn.Read(buffer)
		args, _, _ := remote.ParseCommand(buffer[:n])
		switch {
		case err != nil:
			return
		case string(args[0]) == "INFO":
			info := "flotilla_cluster_id:" + f.clusterID + "\r\nflotilla_node_id:1\r\n"
			fmt.Fprintf(conn, "$%d\r\n%s\r\n", len(info), info)
		case f.reply == hangUp:
			return
		case string(args[0]) == "MGET" && strings.HasPrefix(f.reply, "$"):
			fmt.Fprint(conn, "*1\r\n"+f.reply+"\r\n")
		case f.reply != staySilent:
			fmt.Fprint(conn, f.reply+"\r\n")
		}
	}
}

func (f *fakePort) find(t *testing.T, nodes ...shardmap.Node) []Port {
	return Find(t.Context(), &shardmap.Map{ClusterID: "ours", Nodes: nodes}, remote.Server{Connect: f.connect})
}

var firstNode = shardmap.Node{ID: 1, Name: "n1", RespAddr: "n1:7002"}

// outcomeOf sends one operation, and says what is known about it.
func outcomeOf(t *testing.T, c *Clients, kind history.Kind) string {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	ops := []history.Op{{Key: "k", Kind: kind}}
	switch err := c.Callers[0].Conn.Do(ctx, ops)[0]; {
	case errors.Is(err, client.ErrUnknownOutcome):
		return "unknown"
	case err != nil:
		return "failed"
	case ops[0].Misfit != "":
		return "misfit"
	}
	return "answered"
}

func TestOutcomes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for _, c := range []struct{ reply, write, read string }{
			{"+OK", "answered", "misfit"},
			{"$-1", "misfit", "answered"},
			{"-NOTAPPLIED the group has no quorum", "failed", "failed"},
			{"-UNKNOWN outcome unknown: no answer in time", "unknown", "failed"},
			{"-INTERNAL error", "unknown", "failed"},
			{"?", "unknown", "failed"},
			{hangUp, "unknown", "failed"},
			{staySilent, "unknown", "failed"},
		} {
			port := &fakePort{clusterID: "ours", reply: c.reply}
			clients := NewClients(port.find(t, firstNode), 1)
			write, read := outcomeOf(t, clients, history.Put), outcomeOf(t, clients, history.Get)
			if write != c.write || read != c.read {
				t.Errorf("after the reply %q, a write is %s and a read %s; want %s and %s", c.reply, write, read, c.write, c.read)
			}
			clients.Close()
		}
	})
}

// TestAWriteIsNotSentToAPortThatHasChanged changes the port after Find has accepted it.
func TestAWriteIsNotSentToAPortThatHasChanged(t *testing.T) {
	for _, changed := range []fakePort{{isClosed: true}, {clusterID: "theirs", reply: "+OK"}} {
		port := &fakePort{clusterID: "ours"}
		ports := port.find(t, firstNode)
		ports[0].server.Connect = changed.connect
		clients := NewClients(ports, 1)
		if got := outcomeOf(t, clients, history.Put); got != "failed" {
			t.Errorf("at the port %+v, a write is %s, want failed", changed, got)
		}
		clients.Close()
	}
}

func TestFindAcceptsOnlyTheRightNode(t *testing.T) {
	port := &fakePort{clusterID: "ours"}
	ports := port.find(t, firstNode, shardmap.Node{ID: 2, RespAddr: "n2:7002"}, shardmap.Node{ID: 3}, shardmap.Node{ID: 4, State: shardmap.NodeRemoved})
	var got []string
	for _, p := range ports {
		got = append(got, fmt.Sprint(p.Err))
	}
	if want := "<nil>; n2:7002 leads to another node; the node has no Redis port"; strings.Join(got, "; ") != want {
		t.Errorf("got the errors %q, want %q", got, want)
	}
}

func TestWritersAndReadersEachCoverAllPorts(t *testing.T) {
	for _, portCount := range []int{1, 3, 4, 5, 200} {
		ports := make([]Port, portCount)
		for i := range ports {
			ports[i].Node.Name = fmt.Sprint(i)
		}
		covered := map[bool][]history.Route{}
		for _, caller := range NewClients(ports, 8).Callers {
			for _, c := range caller.Conn.(*rotation).conns {
				covered[caller.OnlyReads] = append(covered[caller.OnlyReads], c.route)
			}
		}
		for _, p := range ports {
			if !slices.Contains(covered[true], p.Route()) || !slices.Contains(covered[false], p.Route()) {
				t.Errorf("port %s of %d lacks a reader or a writer", p.Node.Name, portCount)
			}
		}
	}
}
