package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
)

// startRedis returns a function that starts a master and its replicas. Each syncs a write before it responds.
func startRedis(replicas int) func(context.Context, options, string, *system) error {
	return func(ctx context.Context, _ options, dir string, s *system) error {
		s.version = redisVersion()
		addrs := s.addresses(1 + replicas)
		s.resp = addrs[0]
		for i, addr := range addrs {
			args, err := redisArgs(addr, filepath.Join(dir, strconv.Itoa(i)))
			if err != nil {
				return err
			}
			if i > 0 {
				host, port := splitAddr(s.resp)
				args = append(args, "--replicaof", host, strconv.Itoa(port))
			}
			s.start("redis-server", args...)
		}
		return retry(ctx, "redis", func(ctx context.Context) error { return checkReplicasOnline(ctx, s.resp, replicas) })
	}
}

// redisArgs creates the directory of a server that syncs each write, and returns its arguments.
func redisArgs(addr, dir string) ([]string, error) {
	host, port := splitAddr(addr)
	args := []string{"--bind", host, "--port", strconv.Itoa(port), "--dir", dir, "--appendonly", "yes", "--appendfsync", "always",
		"--save", "", "--loglevel", "warning", "--repl-diskless-sync-delay", "0"}
	return args, os.MkdirAll(dir, 0o755)
}

// checkReplicasOnline returns an error unless the master responds and has the wanted
// number of online replicas.
func checkReplicasOnline(ctx context.Context, master string, want int) error {
	host, port := splitAddr(master)
	out, err := exec.CommandContext(ctx, "redis-cli", "-h", host, "-p", strconv.Itoa(port), "info", "replication").Output()
	if n := bytes.Count(out, []byte("state=online")); err == nil && (n != want || !bytes.Contains(out, []byte("role:master"))) {
		err = fmt.Errorf("%d of %d replicas are online", n, want)
	}
	return err
}

func redisVersion() string {
	out, err := exec.Command("redis-server", "--version").Output()
	if v := regexp.MustCompile(`v=(\S+)`).FindSubmatch(out); err == nil && v != nil {
		return string(v[1])
	}
	return "unknown"
}
