package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	levels "github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// usersStub is a cluster that has the users "app" and "default", and counts the changes that it gets.
type usersStub struct {
	flotillav1.UnimplementedAccessServer
	flotillav1.UnimplementedClusterServer
	changes atomic.Int64
}

func (s *usersStub) GetMap(context.Context, *flotillav1.GetMapRequest) (*flotillav1.ShardMap, error) {
	return &flotillav1.ShardMap{Level: levels.Highest}, nil
}

func (s *usersStub) GetUsers(context.Context, *flotillav1.GetUsersRequest) (*flotillav1.Users, error) {
	return &flotillav1.Users{Users: []*flotillav1.User{{Name: "app", Rules: []byte("on"), Revision: 1}, {Name: "default"}}}, nil
}

func (s *usersStub) ChangeAccess(context.Context, *flotillav1.ChangeAccessRequest) (*flotillav1.ChangeAccessResponse, error) {
	s.changes.Add(1)
	return new(flotillav1.ChangeAccessResponse), nil
}

func TestAFileOfUsersIsNotLoadedInPart(t *testing.T) {
	var full strings.Builder
	for i := range limits.UsersMax - 1 {
		fmt.Fprintf(&full, "user u%d on\n", i)
	}
	for name, test := range map[string]struct {
		// lines follow a valid one. refusal is "" if the file must be loaded.
		lines, refusal string
	}{
		"a limit":                  {"user app max-rate=5\nuser default max-rate=5", ""},
		"a limit of no known user": {"user typo max-rate=5", `no user "typo" to limit`},
		"too many users":           {full.String(), "allows 10000"},
	} {
		stub, server := new(usersStub), grpc.NewServer()
		flotillav1.RegisterAccessServer(server, stub)
		flotillav1.RegisterClusterServer(server, stub)
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		go server.Serve(listener)
		t.Cleanup(server.Stop)
		file := filepath.Join(t.TempDir(), "users.acl")
		if err := os.WriteFile(file, []byte("user first on\n"+test.lines), 0o600); err != nil {
			t.Fatal(err)
		}
		code, _, stderr := runCommand(t, "user", "set", "--file", file, "--server", listener.Addr().String())
		isRefused := test.refusal != ""
		if (code != exitOK) != isRefused || (stub.changes.Load() == 0) != isRefused || !strings.Contains(stderr, test.refusal) {
			t.Errorf("%s: exit %d after %d changes, %q; want the refusal %q", name, code, stub.changes.Load(), stderr, test.refusal)
		}
	}
}
