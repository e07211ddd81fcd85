package main

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

// withPasswordSuccession is like withSuccession, without TLS. The user default of the old cluster has a password, with
// which its commands log in.
func withPasswordSuccession(t *testing.T, isEncrypted bool, test func(s *succession, login string)) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		s := &succession{t: t, old: c, recent: c.startAnother(), dir: t.TempDir()}
		s.location = s.dir
		if isEncrypted {
			key := filepath.Join(t.TempDir(), "key")
			tlstest.Replace(t, key, []byte(strings.Repeat("k", 32)))
			s.location += " --key-file " + key
		}
		c.mustRun("put old 1", "user set default >secret")
		s.old.flags = loginWith(t, "secret")
		test(s, s.old.flags)
	})
}

func TestAStandbyWithoutTLSOrArchiveDoesNotOpenUnprotected(t *testing.T) {
	for name, hasFollower := range map[string]bool{"with follower": true, "without follower": false} {
		t.Run(name, func(t *testing.T) {
			withPasswordSuccession(t, false /* isEncrypted */, func(s *succession, _ string) {
				stopArchive := s.old.runInBackground("backup archive --every 1s " + s.location)
				stop := s.recent.runInBackground("follow --temp " + s.t.TempDir() + " " + s.location)
				if !hasFollower {
					stop()
				}
				stopArchive()
				eachFile(s.t, s.dir, os.RemoveAll)
				for _, flags := range []string{"--accept-loss", "--accept-loss --users"} {
					s.recent.expect(s.takeOver(flags), exitFailed, "add --no-users")
					s.recent.expect("get old", exitFailed, "standby")
				}
				printed := s.recent.expect(s.takeOver("--accept-loss --no-users"), exitOK, "users of the old cluster are unknown")
				if strings.Contains(printed, "may be incomplete") == hasFollower {
					s.t.Errorf("the take-over has printed %q", printed)
				}
				s.recent.mustRun("get old")
			})
		})
	}
}

func TestATakeOverLetsAFollowerWithoutThePasswordFinish(t *testing.T) {
	for name, flags := range map[string]string{"planned": "", "ignored": "--accept-loss --ignore-archive"} {
		t.Run(name, func(t *testing.T) {
			withPasswordSuccession(t, true /* isEncrypted */, func(s *succession, login string) {
				stop := s.follow(s.recent)
				s.old.mustRun("freeze")
				s.expectRightsBeforeOpening(s.recent, func() {
					expectNone(s.t, s.recent.expect(s.takeOver(flags)+login, exitOK, "has the old one's 1 user"), "No follower runs", "may be incomplete")
				})
				s.recent.expect("get old"+login, exitOK, "1")
				s.recent.expect("get old", exitFailed, "needs its password")
				time.Sleep(3 * time.Second)
				expectAll(s.t, stop(), "lock this command out")
			})
		})
	}
}

// TestAWaitingFollowerOpensNoStandbyWhoseClaimIsGone gives the standby the missing users after the primary has got the
// location back.
func TestAWaitingFollowerOpensNoStandbyWhoseClaimIsGone(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		stop := s.follow(s.recent)
		s.claimWithoutTakeOver()
		time.Sleep(10 * time.Second)
		s.old.mustRun("backup create --take-over --accept-loss " + s.location)
		s.recent.mustRun("user set reader on", "user set app on")
		time.Sleep(3 * time.Second)
		expectAll(s.t, stop(), "taken the location back")
		s.recent.runInBackground("follow --temp " + s.t.TempDir() + " " + s.location)
		s.recent.expect("get old", exitFailed, "standby")
		s.recent.expect(s.takeOver("--users"), exitFailed, "lacks the primary's later writes")
		s.recent.mustRun(s.takeOver("--users --accept-loss --ignore-archive"), "get old")
	})
}

func TestASuccessorRestrictsTheUsersThatItsSourceRestricted(t *testing.T) {
	for name, isStandby := range map[string]bool{"restore": false, "take-over": true} {
		t.Run(name, func(t *testing.T) {
			withSuccession(t, false /* isEncrypted */, func(s *succession) {
				s.old.mustRun("user set paused off ~* +@all")
				s.recent.mustRun("user set reader on ~* &* +@all >own", "user set paused on ~* +get", "user set app on ~* &* +@all")
				s.recent.protect("ops")
				command := "backup restore " + s.location
				if isStandby {
					s.follow(s.recent)
					s.old.mustRun("freeze")
					command = s.takeOver("")
				} else {
					s.old.mustRun("backup create " + s.location)
				}
				s.recent.expect(command, exitFailed, "add --users")
				s.as(s.recent, "reader").expect(command+" --users", exitFailed, "would lose the right")
				s.recent.mustRun(command + " --users")
				s.expectProtected(s.recent)
				s.as(s.recent, "paused").expect("get old", exitFailed, "paused")
				s.as(s.recent, "app").expect("get old", exitFailed, "app")
			})
		})
	}
}

// TestAUserThatIsRestrictedKeepsItsOwnPassword uses a location that stores no passwords.
func TestAUserThatIsRestrictedKeepsItsOwnPassword(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		s.recent.mustRun("user set app on ~* &* +@all >own")
		expectNone(s.t, s.recent.expect("backup restore --users "+s.location, exitOK, ""), "set new ones", "differ")
		expectAll(s.t, s.recent.expect("user list", exitOK, hashOf("own")), "~app:*")
	})
}

// serverCertificate returns a certificate with a common name of its own for the host of a cluster's first node.
func (s *succession) serverCertificate(c testCluster, name string) tlstest.Pair {
	return s.ca.NodeWith(s.t, func(c *x509.Certificate) { c.Subject.CommonName = name }, c.Nodes[0].Host)
}

func TestARestoreTakesNoOtherServerForANode(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		s.recent.mustRun(setOldRestoreUser + " +acl|list")
		for name, want := range map[string]string{"restore": "lacks the right +acl|setuser: grant it", "reader": "would lose the right", "web": "would lock you out"} {
			job := s.withCertificate(s.recent, s.serverCertificate(s.recent, name))
			expectAll(s.t, job.expect("backup restore "+s.location, exitFailed, "nothing was restored"), want)
		}
	})
}

// TestASuccessorRemembersDeletedUsers starts a node with the certificate of a user that the old cluster has deleted.
func TestASuccessorRemembersDeletedUsers(t *testing.T) {
	for name, isStandby := range map[string]bool{"restore": false, "take-over": true} {
		t.Run(name, func(t *testing.T) {
			withSuccession(t, true /* isEncrypted */, func(s *succession) {
				s.old.mustRun("user delete app")
				if isStandby {
					s.follow(s.recent)
					s.old.mustRun("freeze")
					s.recent.mustRun(s.takeOver(""))
				} else {
					s.old.mustRun("backup create " + s.location)
					s.recent.mustRun("backup restore " + s.location)
				}
				for _, name := range []string{"app", "fresh"} {
					files, i := tlstest.FilesIn(s.t.TempDir()), s.recent.AddNode()
					files.Write(s.t, s.ca.NodeWith(s.t, func(c *x509.Certificate) { c.Subject.CommonName = name }, s.recent.Nodes[i].Host), s.ca)
					s.recent.Adjust = func(_ int, o *node.Options) { o.TLS = tlsfiles.Paths(files) }
					s.recent.Start(i)
					time.Sleep(10 * time.Second)
					if hasJoined := strings.Contains(s.recent.expect("node list", exitOK, ""), s.recent.Nodes[i].Host); hasJoined != (name == "fresh") {
						s.t.Errorf("the node with the certificate %q has joined: %v", name, hasJoined)
					}
				}
			})
		})
	}
}
