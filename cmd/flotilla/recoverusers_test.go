package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// recoverConfigFrom recovers the config group from a stopped node, and returns the flag with which the others follow.
func (c testCluster) recoverConfigFrom(node int, flags ...string) (follow string) {
	recovered := c.expect("config recover --accept-loss --data-dir "+c.Nodes[node].DataDir+" "+strings.Join(flags, " "), exitOK, "")
	return regexp.MustCompile(`--last-entry \S+ (--follow .*)`).FindStringSubmatch(recovered)[1]
}

func (c testCluster) followRecovery(node int, follow string) {
	c.mustRun("config recover --data-dir " + c.Nodes[node].DataDir + " " + follow)
}

// These nodes survive loseChangesOfUsers. The laggard has a replica of the config group, and the bystander has none.
const laggard, bystander = 2, 3

// loseChangesOfUsers stops all nodes after changes that the laggard has missed. It returns the newest users.
func (c testCluster) loseChangesOfUsers() (newest string) {
	c.Bootstrap(3, smallShape)
	c.Start(c.AddNode())
	c.Settle()
	c.mustRun("user set gone on >secret +@all ~*", "user set kept on ~old:* +get --max-rate 50")
	c.Settle()
	c.Stop(laggard)
	for i := range 20 {
		c.mustRun(fmt.Sprint("user set late on --max-rate ", i+1))
	}
	c.mustRun("user delete gone", "user set kept resetkeys ~new:*")
	newest = c.expect("user list", exitOK, "~new:*")
	for _, node := range []int{0, 1, bystander} {
		c.Kill(node)
	}
	return newest
}

// usersAt returns the users by which a node checks its clients.
func (c testCluster) usersAt(node int) string {
	return c.expect("user list --server "+c.GRPC(node), exitOK, "")
}

func (c testCluster) newerUsersFile(node int) string {
	return filepath.Join(c.Nodes[node].DataDir, datadir.NewerUsersFile)
}

func TestARecoveryKeepsTheNewestUsers(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		newest := c.loseChangesOfUsers()
		c.followRecovery(bystander, c.recoverConfigFrom(laggard))
		if info, err := os.Stat(c.newerUsersFile(bystander)); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("want a private file with the users, got %v, %v", info, err)
		}
		// A start without the config group must not lose the users.
		c.Start(bystander)
		if got := c.usersAt(bystander); got != newest {
			t.Errorf("without the config group, the users are\n%swant\n%s", got, newest)
		}
		c.Stop(bystander)
		c.Start(laggard)
		c.await("user list --server "+c.GRPC(laggard), "gone", true /* wantPresent */)
		c.Start(bystander)
		wait.For(t, "the newest users at both nodes", func() bool {
			if got := c.usersAt(bystander); got != newest {
				t.Fatalf("the node that knew better has the users\n%swant\n%s", got, newest)
			}
			_, err := os.Stat(c.newerUsersFile(bystander))
			return c.usersAt(laggard) == newest && os.IsNotExist(err)
		})
		c.await("status", datadir.NewerUsersFile, false /* wantPresent */)
		c.mustRun("user delete kept")
		c.await("user list --server "+c.GRPC(bystander), "kept", false /* wantPresent */)
	})
}

func TestARecoveryKeepsADeletedCertificateOut(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		nodes := c.bootstrapWithTLS(3)
		c.flags = nodes.flagsFor(t, nodes.pairs[laggard])
		c.mustRun("user set gone on +@all ~*")
		c.Settle()
		c.Stop(laggard)
		c.mustRun("user delete gone", "user set late on +@all ~*")
		c.Kill(0)
		c.Kill(1)
		c.followRecovery(1, c.recoverConfigFrom(laggard))
		c.Start(laggard)
		c.Start(1)
		c.await("user list --server "+c.GRPC(laggard), "late", true /* wantPresent */)
		for _, node := range []int{1, laggard} {
			c.flags = nodes.flagsFor(t, nodes.ca.User(t, "late"))
			c.usersAt(node)
			c.flags = nodes.flagsFor(t, nodes.ca.User(t, "gone"))
			c.expect("user list --server "+c.GRPC(node), exitFailed, "gone")
		}
	})
}

func TestARecoveryUndoesNoLaterChangeOfUsers(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.loseChangesOfUsers()
		c.followRecovery(bystander, c.recoverConfigFrom(laggard))
		c.Start(laggard)
		c.await("status", "down", true /* wantPresent */)
		c.mustRun("user set fresh on")
		changed := c.usersAt(laggard)
		c.Start(bystander)
		c.await("user list --server "+c.GRPC(bystander), "fresh", true /* wantPresent */)
		if got := c.usersAt(laggard); got != changed {
			t.Errorf("the users are\n%swant\n%s", got, changed)
		}
		c.await("status", datadir.NewerUsersFile, true /* wantPresent */)
		c.noError(os.Remove(c.newerUsersFile(bystander)))
		c.await("status", datadir.NewerUsersFile, false /* wantPresent */)
	})
}

// The bystander's users have a higher revision than the later ones, because it comes from a longer log.
func TestUsersFromBeforeTwoRecoveriesAreNotNewer(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.loseChangesOfUsers()
		c.followRecovery(bystander, c.recoverConfigFrom(laggard))
		c.Start(laggard)
		c.mustRun("user set fresh on")
		c.Stop(laggard)
		c.followRecovery(bystander, c.recoverConfigFrom(laggard))
		c.Start(laggard)
		c.Start(bystander)
		c.await("user list --server "+c.GRPC(bystander), "fresh", true /* wantPresent */)
		c.await("status", datadir.NewerUsersFile, true /* wantPresent */)
	})
}

// Applying older users would bring a deleted one back, and delete a new one.
func TestARecoveryAppliesNoOlderUsers(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		c.Start(c.AddNode())
		c.Settle()
		c.mustRun("user set gone on nopass")
		c.Stop(bystander)
		c.mustRun("user delete gone")
		c.Settle()
		for node := range 3 {
			c.Stop(node)
		}
		bitrot.Edit(t, c.Nodes[0].DataDir, 1 /* config group */, (*statestore.Replica).MarkDifferent)
		// Without --last-entry, the command cannot tell that the users are older.
		c.followRecovery(bystander, c.recoverConfigFrom(0, "--use-damaged"))
		c.Start(0)
		c.Start(bystander)
		c.await("user list --server "+c.GRPC(bystander), "gone", false /* wantPresent */)
		c.await("status", datadir.NewerUsersFile, false /* wantPresent */)
	})
}

func TestDeleteOthersNeedsAList(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		list := filepath.Join(t.TempDir(), "users.acl")
		c.noError(os.WriteFile(list, []byte(c.expect("user list", exitOK, "")), 0o600))
		c.mustRun("user set app on")
		c.expect("user set app on --delete-others", exitUsage, "needs --file")
		c.expect("user set --delete-others --file -", exitFailed, "the file is empty")
		blank := filepath.Join(t.TempDir(), "blank.acl")
		c.noError(os.WriteFile(blank, []byte("\ufeff \r\n"), 0o600))
		c.expect("user set --delete-others --file "+blank, exitFailed, "the file is empty")
		c.expect("user get app", exitOK, "app")
		c.expect("user set --delete-others --file "+list, exitOK, "set 0 users, and deleted app")
		c.expect("user get app", exitFailed, "there is no user")
	})
}
