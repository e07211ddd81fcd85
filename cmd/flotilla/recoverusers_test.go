package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

func TestARecoveryKeepsTheNewestUsers(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		const survivor, bystander = 2, 3
		c.Start(c.AddNode()) // The fourth node has no replica of the config group.
		c.Settle()
		c.mustRun("user set gone on nopass", "user set kept on ~old:* +get --max-rate 50")
		c.Settle()
		c.Stop(survivor)
		c.mustRun("user delete gone", "user set kept resetkeys ~new:*")
		newest := c.expect("user list", exitOK, "~new:*")
		for _, node := range []int{0, 1, bystander} {
			c.Kill(node)
		}
		commandFor := func(node int) string { return "config recover --data-dir " + c.Nodes[node].DataDir }
		recovered := c.expect(commandFor(survivor)+" --accept-loss", exitOK, "")
		if strings.Contains(recovered, "--delete-others") {
			t.Errorf("the survivor knows no newer users, but says: %s", recovered)
		}
		followed := c.expect(commandFor(bystander)+regexp.MustCompile(` --last-entry .*`).FindString(recovered), exitOK, "--delete-others")
		if info, err := os.Stat(filepath.Join(c.Nodes[bystander].DataDir, datadir.NewerUsersFile)); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("want a private file with the users, got %v, %v", info, err)
		}
		c.Start(survivor)
		c.Start(bystander)
		c.await("user list", "gone", true /* wantPresent */)
		c.expect(strings.ReplaceAll(regexp.MustCompile(`user set .*`).FindString(followed), "'", ""), exitOK, "and deleted gone")
		if got := c.expect("user list", exitOK, ""); got != newest {
			t.Errorf("the users are\n%swant\n%s", got, newest)
		}
		c.await("status", datadir.NewerUsersFile, true /* wantPresent */)
		c.noError(os.Remove(filepath.Join(c.Nodes[bystander].DataDir, datadir.NewerUsersFile)))
		c.await("status", datadir.NewerUsersFile, false /* wantPresent */)
	})
}

// Applying older users would bring a deleted one back, and delete a new one.
func TestARecoveryDoesNotAdviseOlderUsers(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		c.Start(c.AddNode())
		c.Settle()
		c.mustRun("user set gone on nopass")
		c.Stop(3)
		staleCopy := filepath.Join(t.TempDir(), "copy")
		c.noError(os.CopyFS(staleCopy, os.DirFS(c.Nodes[3].DataDir)))
		c.mustRun("user delete gone")
		c.Settle()
		for node := range 3 {
			c.Stop(node)
		}
		bitrot.Edit(t, c.Nodes[0].DataDir, 1 /* config group */, (*statestore.Replica).MarkDifferent)
		commandFor := func(node int) string { return "config recover --data-dir " + c.Nodes[node].DataDir }
		recovered := c.expect(commandFor(0)+" --accept-loss --use-damaged", exitOK, "")
		for _, out := range []string{
			c.expect(commandFor(3)+regexp.MustCompile(` --last-entry .*`).FindString(recovered), exitOK, ""),
			c.expect("config recover --data-dir "+staleCopy+regexp.MustCompile(` --follow .*`).FindString(recovered), exitOK, "may be older or newer"),
		} {
			if strings.Contains(out, "--delete-others") {
				t.Errorf("a node with older users says: %s", out)
			}
		}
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
