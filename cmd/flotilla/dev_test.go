package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestDevNamesTheFlagForATakenPort(t *testing.T) {
	const etcdOffset = 5
	base := porttest.ReserveBlock(t)
	addrOf := func(offset int) string { return fmt.Sprint("127.0.0.1:", base+offset) }
	for offset, flag := range map[int]string{0: "--base-port", 1: "--base-port", 2: "--base-port", etcdOffset: "--etcd-listen"} {
		listener, err := net.Listen("tcp", addrOf(offset))
		if err != nil {
			t.Fatal(err)
		}
		code, _, stderr := runCommand(t, "dev", "--nodes", "1", "--base-port", fmt.Sprint(base), "--etcd-listen", addrOf(etcdOffset))
		listener.Close()
		if code != exitFailed || !strings.Contains(stderr, flag) {
			t.Errorf("with %s taken: exit %d, %s; want advice to use %s", addrOf(offset), code, stderr, flag)
		}
	}
}

func TestDevChoosesItsGroupsUnlessTheUserHas(t *testing.T) {
	for flags, want := range map[string]string{"": "auto", "--groups 2": "fixed", "--groups 2 --auto-groups": "auto", "--auto-groups=false": "fixed"} {
		t.Run(flags, func(t *testing.T) {
			port, ended := strconv.Itoa(porttest.ReserveDevBlock(t)), make(chan int, 1)
			args := append([]string{"dev", "--nodes", "1", "--data-dir", t.TempDir(), "--base-port", port}, strings.Fields(flags)...)
			go func() { ended <- run(t.Context(), args, nil, io.Discard, io.Discard) }()
			t.Cleanup(func() { <-ended })
			var value string
			wait.NoError(t, func() error {
				code, stdout, stderr := runCommand(t, "settings", "--server", "127.0.0.1:"+port)
				_, value, _ = strings.Cut(stdout, "\ngroups ")
				if code != exitOK {
					return errors.New(stderr)
				}
				return nil
			})
			if !strings.HasPrefix(strings.TrimSpace(value), want) {
				t.Errorf("the setting groups is %.20q, want %s", value, want)
			}
		})
	}
}

func TestDevRefusesTheFilesOfOthers(t *testing.T) {
	for path, want := range map[string]string{"dev.json": "belongs to another program", "node2/log/a": "take over log/a"} {
		dir := t.TempDir()
		name := filepath.Join(dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(`{"debug": true}`), 0o600)); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
		var out strings.Builder
		code := run(ctx, []string{"dev", "--data-dir", dir, "--base-port", strconv.Itoa(porttest.ReserveDevBlock(t))}, nil, io.Discard, &out)
		cancel()
		if entries, _ := os.ReadDir(dir); code != exitFailed || !strings.Contains(out.String(), want) || len(entries) != 1 {
			t.Errorf("with %s, dev exits with %d, says %q and leaves %v", path, code, &out, entries)
		}
	}
}

func TestOnlyCommandsThatRunNodesAreServers(t *testing.T) {
	for line, want := range map[string]bool{"dev --load": true, "start": true, "dev start node2": false, "dev add": false} {
		if isServer(topCommand(strings.Fields(line))) != want {
			t.Errorf("isServer(%q) is %v", line, !want)
		}
	}
}
