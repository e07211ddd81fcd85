package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/client"
)

// startNodes starts a cluster of three nodes. at has their addresses, three of each kind: gRPC, gossip, RESP, HTTP, and etcd if it is longer.
func startNodes(ctx context.Context, o options, dir string, s *system, at []string) error {
	s.version = moduleVersion(o.binary, "github.com/flotilla-kv/flotilla")
	servers, gossip, resp, http, etcd := at[:3], at[3:6], at[6:9], at[9:12], at[12:]
	for i := range servers {
		name := fmt.Sprintf("n%d", i)
		others := slices.Delete(slices.Clone(gossip), i, i+1)
		args := []string{"start", "--name", name, "--data-dir", filepath.Join(dir, name),
			"--listen", servers[i], "--gossip-listen", gossip[i], "--resp-listen", resp[i], "--http-listen", http[i],
			"--join", strings.Join(others, ","), "--log-level", "error"}
		if len(etcd) > 0 {
			args = append(args, "--etcd-listen", etcd[i])
		}
		if err := s.servers.start(o.binary, args...); err != nil {
			return err
		}
	}
	return until(ctx, "flotilla init", func(ctx context.Context) error {
		out, err := exec.CommandContext(ctx, o.binary, "init", "--server", servers[0]).CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// startFlotilla starts three nodes and one client of theirs.
func startFlotilla(ctx context.Context, o options, dir string, s *system) error {
	at, err := freeAddresses(12)
	if err != nil {
		return err
	}
	if err := startNodes(ctx, o, dir, s, at); err != nil {
		return err
	}
	c, err := client.New(client.Options{Servers: at[:3]})
	if err != nil {
		return err
	}
	s.close = func() { c.Close() }
	s.resp = at[6]
	s.put = func(ctx context.Context, key string, value []byte) error {
		_, err := c.Put(ctx, key, value)
		return err
	}
	s.get = func(ctx context.Context, key string) error {
		if _, err := c.Get(ctx, key); !errors.Is(err, client.ErrNotFound) {
			return err
		}
		return nil
	}
	return until(ctx, "the first write", func(ctx context.Context) error { return s.put(ctx, "warm-up", []byte("x")) })
}

// leaderOf returns which of the servers leads the group of a key.
func leaderOf(ctx context.Context, o options, key string, servers []string) (int, error) {
	var answers struct {
		LeaderNode uint64 `json:"leader_node"`
		Nodes      []struct {
			ID   uint64
			Addr string
		}
	}
	for _, args := range [][]string{{"status"}, {"shard", "locate", key}} {
		out, err := exec.CommandContext(ctx, o.binary, append(args, "-o", "json", "--server", servers[0])...).Output()
		if err == nil {
			err = json.Unmarshal(out, &answers)
		}
		if err != nil {
			return 0, err
		}
	}
	for _, n := range answers.Nodes {
		if i := slices.Index(servers, n.Addr); n.ID == answers.LeaderNode && i >= 0 {
			return i, nil
		}
	}
	return 0, errors.New("the group has no leader")
}
