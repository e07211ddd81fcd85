package main

import (
	"path/filepath"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

// loginWith returns the flag for a file with the password.
func loginWith(t *testing.T, password string) string {
	path := filepath.Join(t.TempDir(), "password")
	tlstest.Replace(t, path, []byte(password+"\n"))
	return " --login-password-file " + path
}

func TestWithoutTLSCommandsNeedThePasswordOfDefault(t *testing.T) {
	for _, isFlag := range []bool{false, true} {
		withCluster(t, func(t *testing.T, c testCluster) {
			login := loginWith(t, "secret")
			if isFlag {
				c.Adjust = func(_ int, o *node.Options) { o.RespPassword = "secret" }
			}
			c.Start(c.AddNode())
			c.mustRun("init --wait --shards 4 --replicas 1 --groups 1" + login)
			c.Settle()
			if !isFlag {
				c.expect("user set default >secret", exitOK, "needs its password")
			}
			for _, line := range []string{"put k v", "get k", "scan", "usage", "user set app on ~app:* +@all >own", "user list", "access status", "backup create " + t.TempDir()} {
				c.expect(line, exitFailed, "--login-password-file")
				c.expect(line+loginWith(t, "wrong"), exitFailed, "does not have this password")
				c.mustRun(line + login)
			}
			c.mustRun("status --check", "init --wait", "node list", "events", "settings set balancing off", "upgrade finish", "verify", "slow")

			asApp := " --login app" + loginWith(t, "own")
			c.mustRun("put app:1 v" + asApp)
			c.expect("get k"+asApp, exitFailed, `user "app" may not read`)
			c.expect("get k --login-password-file "+filepath.Join(t.TempDir(), "none"), exitFailed, "--login-password-file")

			c.mustRun("user set default reset on ~* &* +@all >next --rescue"+loginWith(t, "wrong"), "get k"+loginWith(t, "next"))
		})
	}
}

func TestARestoreWithoutTLSKeepsItsCallerIn(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		key, login := filepath.Join(t.TempDir(), "key"), loginWith(t, "secret")
		tlstest.Replace(t, key, []byte("0123456789abcdef0123456789abcdef"))
		location := t.TempDir() + " --key-file " + key
		c.Bootstrap(1, smallShape)
		c.mustRun("put k v", "user set default >secret", "backup create "+location+login)

		recent := testCluster{Cluster: nodetest.NewSeparateCluster(t), t: t}
		recent.Bootstrap(1, smallShape)
		recent.expect("backup restore "+location, exitFailed, "--login-password-file")
		recent.expect("backup restore "+location+loginWith(t, "wrong"), exitFailed, "does not accept the password")
		recent.mustRun("backup restore "+location+login, "get k"+login)
		recent.expect("get k", exitFailed, "needs its password")
	})
}

// startWithPassword starts a separate cluster whose node has --resp-password. Its commands log in with that password.
func startWithPassword(t *testing.T, password string) testCluster {
	c := testCluster{Cluster: nodetest.NewSeparateCluster(t), t: t, flags: loginWith(t, password)}
	c.Adjust = func(_ int, o *node.Options) { o.RespPassword = password }
	c.Start(c.AddNode())
	c.mustRun("init --wait --shards 4 --replicas 1 --groups 1")
	c.Settle()
	return c
}

func TestASuccessorNeedsAPasswordIfTheOldNodesHadOne(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		old := startWithPassword(s.t, "secret")
		old.mustRun("put k v", "backup create "+s.location)
		restore := "backup restore " + s.location

		open := s.old.startAnother()
		open.expect(restore, exitFailed, "--resp-password-file")
		open.expect(restore+" --users", exitFailed, "nothing was restored")
		open.mustRun("user set default >own", restore+loginWith(s.t, "own"))
		exposed := s.old.startAnother()
		exposed.expect(restore+" --no-users", exitOK, "warning: the old cluster needed the password")
		exposed.expectStatusWarns(lacksUsers)
		expectNone(s.t, startWithPassword(s.t, "other").expect(restore, exitOK, ""), "warning", "0 users")
		s.recent.mustRun(restore)

		// The old default would replace the one that has a password.
		old.mustRun("user set default -flushall", "backup create "+s.location)
		open = s.old.startAnother()
		open.mustRun("user set default >own")
		open.expect(restore+loginWith(s.t, "own"), exitFailed, "--resp-password-file")
	})
}

func TestAStandbyNeedsAPasswordIfTheOldNodesHadOne(t *testing.T) {
	withCluster(t, func(t *testing.T, _ testCluster) {
		old, dir := startWithPassword(t, "secret"), t.TempDir()
		old.mustRun("put k v", "backup create "+dir)
		standby, takeOver := old.standbyOf(dir), "take-over --accept-loss --temp "+t.TempDir()+" "+dir
		standby.expect(takeOver, exitFailed, "--resp-password-file")
		standby.mustRun("user set default >own")
		standby.flags = loginWith(t, "own")
		standby.mustRun(takeOver, "get k")
	})
}
