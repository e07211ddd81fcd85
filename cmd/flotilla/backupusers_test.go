package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/backupcmd"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/rights"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// The warnings of the status of a successor.
const (
	lacksUsers       = "did not get its users"
	lacksEnforcement = "run flotilla access enforce"
	lacksTLS         = "start the nodes with TLS"
)

// succession has a cluster that enforces rights, and an empty one with the same CA. Commands run as the user ops.
type succession struct {
	t           *testing.T
	ca          *tlstest.CA
	old, recent testCluster
	dir         string
	// location is the directory with the flag for its key, if it has one.
	location string
}

func withSuccession(t *testing.T, isEncrypted bool, test func(*succession)) {
	withCluster(t, func(t *testing.T, c testCluster) {
		s := &succession{t: t, ca: tlstest.NewCA(t, "ca"), dir: t.TempDir()}
		s.old, s.recent = s.start(c), s.startAnother()
		s.location = s.dir
		if isEncrypted {
			key := filepath.Join(t.TempDir(), "key")
			tlstest.Replace(t, key, []byte(strings.Repeat("k", 32)))
			s.location += " --key-file " + key
		}
		s.old.mustRun("put old 1", "user set ops on ~* &* +@all", "user set reader on %R~* +@read --max-rate 900",
			"user set app on ~app:* +@all >first", "access enforce --force")
		test(s)
	})
}

// start starts a cluster with one node that uses TLS. Like a cluster of release 0.8.0, it has no users, and does not
// enforce rights.
func (s *succession) start(c testCluster) testCluster {
	files, host := tlstest.FilesIn(s.t.TempDir()), c.Nodes[c.AddNode()].Host
	files.Write(s.t, s.ca.Node(s.t, host), s.ca)
	c.TLS = &tls.Config{RootCAs: s.ca.Pool(), Certificates: []tls.Certificate{s.ca.User(s.t, "ops").TLS(s.t)}}
	c.Adjust = func(_ int, o *node.Options) { o.TLS = tlsfiles.Paths(files) }
	c.Bootstrap(1, smallShape)
	c = s.as(c, "ops")
	c.mustRun("user set ops on ~* &* +@all", "access enforce --off", "user delete ops")
	return c
}

// protect gives a cluster its first user, and enforces rights.
func (c testCluster) protect(user string) {
	c.mustRun("user set "+user+" on ~* &* +@all", "access enforce --force")
}

func (s *succession) startAnother() testCluster {
	return s.start(testCluster{Cluster: nodetest.NewSeparateCluster(s.t), t: s.t})
}

// as returns a cluster whose commands use the certificate of a user.
func (s *succession) as(c testCluster, user string) testCluster {
	return s.withCertificate(c, s.ca.User(s.t, user))
}

func (s *succession) withCertificate(c testCluster, pair tlstest.Pair) testCluster {
	files := tlstest.FilesIn(s.t.TempDir())
	files.Write(s.t, pair, s.ca)
	c.flags = strings.Join(tlsArgs(files), " ")
	return c
}

// expectProtected checks that a successor has the keys and the rights of the old cluster.
func (s *succession) expectProtected(c testCluster) {
	s.t.Helper()
	reader := s.as(c, "reader")
	reader.expect("get old", exitOK, "1")
	reader.expect("put old 2", exitFailed, "reader")
	s.as(c, "stranger").expect("get old", exitFailed, "stranger")
	c.expect("user get reader", exitOK, "max-rate=900")
	c.expectStatusWarns()
}

// expectStatusWarns checks that the status passes, and has exactly these of the warnings about missing rights.
func (c testCluster) expectStatusWarns(want ...string) {
	c.t.Helper()
	time.Sleep(5 * time.Second)
	printed := c.expect("status --check", exitOK, "")
	for _, text := range []string{lacksUsers, lacksEnforcement, lacksTLS} {
		if isWanted := strings.Contains(strings.Join(want, "\n"), text); strings.Contains(printed, text) != isWanted {
			c.t.Errorf("status --check printed %q, want the warnings %q", printed, want)
		}
	}
}

func hashOf(password string) string { return access.Hash([]byte(password)).String() }

func expectAll(t *testing.T, printed string, want ...string) {
	t.Helper()
	for _, text := range want {
		if !strings.Contains(printed, text) {
			t.Errorf("got %q, want %q in it", printed, text)
		}
	}
}

func expectNone(t *testing.T, printed string, unwanted ...string) {
	t.Helper()
	for _, text := range unwanted {
		if strings.Contains(printed, text) {
			t.Errorf("got %q, want no %q in it", printed, text)
		}
	}
}

// runInBackground starts a command, and gives it a few seconds. The result ends it, and returns its output.
func (c testCluster) runInBackground(line string) (stop func() string) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var out strings.Builder
	var running sync.WaitGroup
	running.Go(func() { c.run(ctx, line, nil, &backupcmd.LockedWriter{Out: &out}) })
	stop = func() string {
		cancel()
		running.Wait()
		return out.String()
	}
	c.t.Cleanup(func() { stop() })
	time.Sleep(4 * time.Second)
	return stop
}

// TestARestoreInstallsTheNewestUsers restores a time at which a revoked password and a deleted user still worked.
func TestARestoreInstallsTheNewestUsers(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("user set gone on ~* +@all")
		stop := s.old.runInBackground("backup archive --every 1s " + s.location)
		at := backup.TimeText(time.Now().UnixMilli())
		time.Sleep(time.Second)
		s.old.mustRun("user set app resetpass >second", "user delete gone")
		time.Sleep(3 * time.Second)
		stop()

		s.recent.expect("backup restore --at "+at+" "+s.location, exitOK, "has the old one's 3 users, and enforces rights")
		s.expectProtected(s.recent)
		if got, want := s.recent.expect("user list", exitOK, hashOf("second")), s.old.expect("user list", exitOK, ""); got != want {
			s.t.Errorf("the restored cluster has the users\n%s\nwant\n%s", got, want)
		}
	})
}

func TestARestoreSaysIfThereAreNoUsersToInstall(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		location := t.TempDir()
		c.mustRun("put key value", "backup create "+location)
		c.startAnother().expect("backup restore --users "+location, exitOK, "--users has installed nothing")
	})
}

func TestOnlyEncryptedBackupsHavePasswords(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		s.old.mustRun("user set default >third", "backup create "+s.location)
		expectNone(s.t, s.old.expect("backup users "+s.location, exitOK, "the passwords of app are not stored"), hashOf("first"), hashOf("third"))
		for _, flags := range []string{"", " --dry-run"} {
			expectAll(s.t, s.recent.expect("backup restore "+s.location+flags, exitFailed, "nothing was restored"), "add --users", "add --no-users")
		}
		s.recent.expect("backup restore --users --no-users "+s.location, exitUsage, "cannot be used together")
		s.recent.expect("backup restore --users "+s.location, exitOK, `set new ones for the users "app", "default"`)
		expectNone(s.t, s.recent.expect("user list", exitOK, "user default on"), "nopass", "#")
		s.expectProtected(s.recent)
	})
}

func TestTheStatusWarnsOfRightsThatARestoreLeftOut(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		printed := s.recent.expect("backup restore --no-users "+s.location, exitOK, "")
		expectAll(s.t, printed, `lacks the users "app", "ops", "reader"`, "a certificate without a user may do everything", "flotilla backup users")
		s.recent.Stop(0)
		s.recent.Start(0)
		s.recent.WaitReady(0)
		s.recent.expectStatusWarns(lacksUsers, lacksEnforcement)

		file := filepath.Join(s.t.TempDir(), "users")
		tlstest.Replace(s.t, file, []byte(s.recent.expect("backup users "+s.location, exitOK, hashOf("first"))))
		s.recent.mustRun("user set --file " + file)
		s.recent.expectStatusWarns(lacksEnforcement)
		s.recent.mustRun("access enforce --force")
		s.expectProtected(s.recent)
	})
}

// TestARestoreWithoutTheRightToSetUsers uses the rights that earlier releases recommended for restores.
func TestARestoreWithoutTheRightToSetUsers(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		for _, more := range []string{"", " +acl|list"} {
			target := s.startAnother()
			target.mustRun("user set restore on ~* +flotilla|restore +flotilla|backup +flotilla|status" + more)
			job := s.as(target, "restore")
			expectAll(s.t, job.expect("backup restore "+s.location, exitFailed, "+acl|"), "nothing was restored")
			target.mustRun("put open 1", "del open")
			expectAll(s.t, job.expect("backup restore --no-users "+s.location, exitOK, ""), `the users "app", "ops", "reader"`)
			target.mustRun("get old")
			job.expect("access dismiss", exitFailed, "+acl|setuser")
			target.expectStatusWarns(lacksUsers, lacksEnforcement)
			target.mustRun("access dismiss")
			target.expectStatusWarns()
		}
	})
}

func TestARestoreLocksNobodyOut(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		target := s.startAnother()
		s.as(target, "reader").expect("backup restore "+s.location, exitFailed, "would lose the right +acl|setuser")
		s.withCertificate(target, s.ca.Node(s.t, "elsewhere.example")).expect("backup restore "+s.location, exitFailed, "would lock you out")
		expectNone(s.t, target.expect("user list", exitOK, ""), "app")
		newcomer := s.as(target, "newcomer")
		newcomer.expect("backup restore "+s.location, exitOK, `has got the unrestricted user "newcomer"`)
		s.expectProtected(newcomer)

		asNode := s.withCertificate(s.recent, s.ca.Node(s.t, s.recent.Nodes[0].Host))
		expectNone(s.t, asNode.expect("backup restore "+s.location, exitOK, ""), "has got")
		s.expectProtected(s.recent)
	})
}

func TestARestoreIntoAClusterThatEnforcesRights(t *testing.T) {
	for name, isEncrypted := range map[string]bool{"encrypted": true, "plain": false} {
		t.Run(name, func(t *testing.T) {
			withSuccession(t, isEncrypted, func(s *succession) {
				s.old.mustRun("backup create " + s.location)
				founder, restore := s.as(s.recent, "founder"), "backup restore "+s.location
				founder.protect("founder")
				if !isEncrypted {
					founder.expect(restore, exitFailed, "add --users")
					restore += " --users"
				}
				founder.expect(restore, exitOK, "has the old one's 3 users, and enforces rights")
				s.expectProtected(founder)
				// Now nothing is missing, so even a plain location needs no flag.
				founder.mustRun("del old", "backup restore "+s.location)
			})
		})
	}
}

// TestARestoreStaysClosedIfItCannotInstallTheUsers has a user with a rule of a later release, which only the cluster can
// reject.
func TestARestoreStaysClosedIfItCannotInstallTheUsers(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		ctx, repo := s.t.Context(), s.repository()
		r, err := backup.LastRecord(ctx, repo, s.old.Map().GetClusterId())
		s.old.noError(err)
		list := repo.NewUnsharedStream(ctx)
		s.old.noError(json.NewEncoder(list).Encode([]rights.User{{Name: "reader", Rules: []byte("on\nmax-magic=1")}}))
		r.Users.Enforced = false
		r.Users.List, err = list.Close()
		s.old.noError(err, os.Remove(filepath.Join(s.dir, "records", r.Name)), repo.Save(ctx, r.Name, r))

		expectAll(s.t, s.recent.expect("backup restore --users "+s.location, exitFailed, "stays closed"), `user "reader"`, "--no-users")
		s.as(s.recent, "reader").expect("put old 2", exitFailed, "is being restored")
		s.recent.mustRun("backup restore --no-users "+s.location, "get old")
	})
}

// TestARestoreWithoutAConfigGroup loses the config group of a cluster that is closed for a restore.
func TestARestoreWithoutAConfigGroup(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		old, dir := c.startAnother(), t.TempDir()
		old.mustRun("put old 1", "user set reader on %R~* +@read", "backup create "+dir)
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 1})
		c.noError(c.withBackup(dir, func(b *backup.RebuiltCluster, target backup.Cluster) error {
			_, err := backup.CloseForRestore(t.Context(), b.Name, target)
			return err
		}))
		for i := range 3 {
			c.Stop(i)
			bitrot.Edit(t, c.Nodes[i].DataDir, uint64(raft.ConfigGroup), (*statestore.Replica).MarkDifferent)
		}
		for i := range 3 {
			c.Start(i)
		}
		time.Sleep(10 * time.Second)
		c.expect("backup restore --users "+dir, exitFailed, "the config group")
		c.mustRun("backup restore --no-users "+dir, "get old")
	})
}

func TestARestoreChangesNoConfiguredUser(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("user set default --max-connections 7", "backup create "+s.location)
		s.recent.mustRun("user set app on ~other:* +get", "user set local on")
		printed := s.recent.expect("backup restore --users "+s.location, exitOK, `differ from the old one's, for the user "app"`)
		expectAll(s.t, printed, `keeps the user "local"`)
		expectAll(s.t, s.recent.expect("user list", exitOK, "~other:*"), "# unchanged: user default", "user default max-connections=7")
		s.expectProtected(s.recent)
	})
}

func TestUnknownUsersAreNotTakenFromAnOlderBackup(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create "+s.location, "user set backup on %R~* +flotilla|backup +flotilla|status")
		s.as(s.old, "backup").expect("backup create "+s.location, exitOK, "the users are not saved")
		s.recent.expect("backup restore --users "+s.location, exitFailed, "lacks the right +acl|list")
		s.recent.expect("backup restore --users --keep-existing "+s.location, exitUsage, "only for a whole restore")
		s.recent.expect("backup restore "+s.location, exitFailed, "the users of the old cluster are unknown")
		s.recent.expect("backup restore --no-users "+s.location, exitOK, "the users of the old cluster are unknown")
		s.recent.expectStatusWarns(lacksUsers, lacksEnforcement)

		protected := s.startAnother()
		protected.protect("ops")
		// Enforcing rights does not restrict the user default, which the password of the Redis port may open.
		protected.expect("backup restore "+s.location, exitFailed, "add --no-users")
		protected.expect("backup restore --no-users "+s.location, exitOK, "the users of the old cluster are unknown")
		s.as(protected, "reader").expect("put old 2", exitFailed, "reader")
	})
}

// TestTheUsersSurviveJoiningAndDeleting joins the records of an archive, and deletes the one that stored the users first.
func TestTheUsersSurviveJoiningAndDeleting(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		stop := s.old.runInBackground("backup archive --every 10s " + s.location)
		time.Sleep(10 * time.Second)
		s.old.mustRun("user set late on")
		time.Sleep(20 * time.Second)
		s.old.mustRun("settings set balancing off") // This changes the map, but not the users.
		time.Sleep(20 * time.Second)
		records, err := backup.LoadRecords(s.t.Context(), s.repository())
		if err != nil || len(records) != 6 {
			s.t.Fatalf("got %d records and error %v, want 6", len(records), err)
		}
		if !records[0].HasSameUsers(records[1]) || records[1].HasSameUsers(records[2]) || !records[2].HasSameUsers(records[5]) {
			s.t.Error("the users are not stored exactly when they change")
		}
		if !backup.Join(records[1:]).HasSameUsers(records[5]) {
			s.t.Error("the joined record lacks the newest users")
		}

		s.old.mustRun("backup create " + s.location)
		time.Sleep(time.Minute)
		s.old.expect("backup create --keep 1s "+s.location, exitOK, "old records")
		time.Sleep(20 * time.Second)
		stop()
		s.old.mustRun("backup verify --all " + s.location)
		s.old.expect("backup users "+s.location, exitOK, "user late on")
	})
}

// repository opens a location that is not encrypted.
func (s *succession) repository() *repository.Repository {
	repo, err := repository.Open(s.t.Context(), s.dir, repository.Options{})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { repo.Close() })
	return repo
}

func TestADamagedListOfUsersKeepsNoKeysBack(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		r, err := backupcmd.FindUsers(s.t.Context(), s.repository(), "" /* clusterID */)
		if err != nil {
			s.t.Fatal(err)
		}
		tlstest.Replace(s.t, filepath.Join(s.dir, r.Newest.Users.List.Pieces[0]), []byte("damaged"))
		s.recent.expect("backup restore --users "+s.location, exitFailed, "nothing was restored")
		s.recent.expect("backup restore --no-users "+s.location, exitOK, "their list cannot be read")
		s.recent.expectStatusWarns(lacksUsers, lacksEnforcement)
	})
}

// TestASuccessorsUsersAreTheNewest restores a backup of the old cluster after its successor has deleted a user.
func TestASuccessorsUsersAreTheNewest(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		s.recent.mustRun("backup restore --users "+s.location, "user delete app", "backup create --take-over "+s.location)
		third := s.startAnother()
		third.expect("backup restore --users --cluster "+s.old.Map().GetClusterId()+" "+s.location, exitOK, "2 users")
	})
}

func TestARestoreIntoTheSameClusterBringsNoUserBack(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create "+s.location, "user delete app", "del old", "backup restore --users "+s.location)
		s.old.expect("user get app", exitFailed, "no user")
		s.expectProtected(s.old)
	})
}

// follow starts an archive and a follower. The result ends the follower, and returns its output.
func (s *succession) follow(follower testCluster) (stop func() string) {
	s.old.runInBackground("backup archive --every 1s " + s.location)
	return follower.runInBackground("follow --temp " + s.t.TempDir() + " " + s.location)
}

func (s *succession) takeOver(flags string) string {
	return "take-over --temp " + s.t.TempDir() + " " + flags + " " + s.location
}

// stranger returns the successor with a certificate that has no user.
func (s *succession) stranger() testCluster { return s.as(s.recent, "stranger") }

// expectRightsBeforeOpening calls the function open, while a client without a user keeps trying to write.
func (s *succession) expectRightsBeforeOpening(stranger testCluster, open func()) {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	var writing sync.WaitGroup
	writing.Go(func() {
		for ctx.Err() == nil {
			if stranger.run(ctx, "put old intruder", nil, io.Discard) == exitOK {
				s.t.Error("a client without a user could write")
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	})
	defer writing.Wait()
	defer cancel()
	open()
}

func TestATakeOverKeepsTheRights(t *testing.T) {
	for name, c := range map[string]struct {
		isEncrypted, hasFollower, isProtected bool
		flags                                 string
	}{
		"encrypted":                    {isEncrypted: true, hasFollower: true},
		"encrypted, without follower":  {isEncrypted: true},
		"plain":                        {hasFollower: true, flags: "--users"},
		"plain, without follower":      {flags: "--users"},
		"protected":                    {isEncrypted: true, hasFollower: true, isProtected: true},
		"plain and protected":          {hasFollower: true, isProtected: true, flags: "--users"},
		"ignored":                      {hasFollower: true, flags: "--users --accept-loss --ignore-archive"},
		"ignored and without follower": {isEncrypted: true, flags: "--accept-loss --ignore-archive"},
	} {
		t.Run(name, func(t *testing.T) {
			withSuccession(t, c.isEncrypted, func(s *succession) {
				if c.isProtected {
					s.recent.protect("ops")
				}
				if stop := s.follow(s.recent); !c.hasFollower {
					stop()
				}
				s.old.mustRun("user delete app", "freeze")
				time.Sleep(2 * time.Second)
				s.expectRightsBeforeOpening(s.stranger(), func() {
					s.recent.expect(s.takeOver(c.flags), exitOK, "has the old one's 2 users, and enforces rights")
				})
				s.expectProtected(s.recent)

				// A repeated take-over must not bring back a user.
				s.recent.mustRun("user delete reader", s.takeOver("--users"))
				s.recent.expect("user get reader", exitFailed, "no user")
			})
		})
	}
}

func TestATakeOverLeavesTheUsersOutOnlyIfTold(t *testing.T) {
	for name, c := range map[string]struct {
		isEncrypted       bool
		user, flags, want string
	}{
		"plain":         {user: "ops", want: "add --users"},
		"plain, forced": {user: "ops", flags: "--accept-loss", want: "add --users"},
		"ignored":       {user: "ops", flags: "--accept-loss --ignore-archive", want: "add --users"},
		"restricted":    {isEncrypted: true, user: "reader", want: "would lose the right"},
	} {
		t.Run(name, func(t *testing.T) {
			withSuccession(t, c.isEncrypted, func(s *succession) {
				stop := s.follow(s.recent)
				s.as(s.recent, c.user).expect(s.takeOver(c.flags), exitFailed, c.want)
				s.recent.expect("get old", exitFailed, "standby")
				s.old.mustRun("freeze", "freeze --undo", "freeze")

				printed := s.as(s.recent, c.user).expect(s.takeOver(c.flags+" --no-users"), exitOK, "--users")
				expectAll(s.t, printed, `lacks the users "app", "ops", "reader"`, "a certificate without a user may do everything")
				if advises := strings.Count(stop(), "will need --users or --no-users") == 1; advises == c.isEncrypted {
					s.t.Errorf("follow has printed %q", stop())
				}
				s.recent.expectStatusWarns(lacksUsers, lacksEnforcement)
				s.recent.expect(s.takeOver(""), exitOK, "lacks the users")
				s.recent.mustRun(s.takeOver("--users"))
				s.expectProtected(s.recent)
			})
		})
	}
}

func TestATakeOverAndItsFollowerGetUsers(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		stop := s.follow(s.as(s.recent, "follower"))
		s.old.mustRun("freeze")
		newcomer := s.as(s.recent, "newcomer")
		s.expectRightsBeforeOpening(s.stranger(), func() {
			expectNone(s.t, newcomer.expect(s.takeOver("--users"), exitOK, `the unrestricted user "newcomer"`), "No follower runs")
		})
		s.expectProtected(newcomer)
		expectAll(s.t, stop(), `the unrestricted user "follower"`, "has taken over")
	})
}

func TestATakeOverCompletesWhatItsFollowerMayNotDo(t *testing.T) {
	for name, isProtected := range map[string]bool{"open": false, "protected": true} {
		t.Run(name, func(t *testing.T) {
			withSuccession(t, true /* isEncrypted */, func(s *succession) {
				if s.recent.mustRun(setOldRestoreUser); isProtected {
					s.recent.protect("ops")
				}
				job := s.as(s.recent, "restore")
				stop := s.follow(job)
				s.old.mustRun("freeze")
				job.expect(s.takeOver(""), exitFailed, "+acl|list")
				s.expectRightsBeforeOpening(s.stranger(), func() {
					expectNone(s.t, s.recent.expect(s.takeOver(""), exitOK, "and enforces rights"), "No follower runs")
				})
				s.expectProtected(s.recent)
				expectAll(s.t, stop(), "cannot check the users", "has taken over")
			})
		})
	}
}

// TestAStandbyThatKnowsNoUsersDoesNotOpenUnprotected loses both the archive and the follower.
func TestAStandbyThatKnowsNoUsersDoesNotOpenUnprotected(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		stopArchive := s.old.runInBackground("backup archive --every 1s " + s.location)
		protected := s.startAnother()
		protected.protect("ops")
		for _, c := range []testCluster{s.recent, protected} {
			c.runInBackground("follow --temp " + s.t.TempDir() + " " + s.location)()
		}
		stopArchive()
		eachFile(s.t, s.dir, os.RemoveAll)
		time.Sleep(5 * time.Second)
		s.recent.expect(s.takeOver("--accept-loss"), exitFailed, "add --no-users")
		s.recent.expect("get old", exitFailed, "standby")
		s.recent.mustRun(s.takeOver("--accept-loss --no-users"), "get old")
		s.recent.expectStatusWarns(lacksEnforcement)
		protected.expect(s.takeOver("--accept-loss"), exitFailed, "add --no-users")
		protected.mustRun(s.takeOver("--accept-loss --no-users"), "get old")
		s.as(protected, "stranger").expect("get old", exitFailed, "stranger")
	})
}

// claimWithoutTakeOver writes a claim that asks for the users, and that no take-over has made.
func (s *succession) claimWithoutTakeOver() {
	repo := s.repository()
	current, err := repo.Ownership(s.t.Context())
	if err == nil {
		err = repo.SwapOwnership(s.t.Context(), current,
			repository.Ownership{ID: s.recent.Map().GetClusterId(), Replaces: current.ID, Users: repository.InstallUsers})
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

func TestAFollowerAddsNoUserFromAPlainArchive(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		stop := s.follow(s.recent)
		s.claimWithoutTakeOver()
		time.Sleep(10 * time.Second)
		expectAll(s.t, stop(), "the standby stays closed")
		s.recent.expect("user get app", exitFailed, "no user")
		s.recent.expect("get old", exitFailed, "standby")
	})
}

func TestAFollowerKeepsTheUsersOfALostArchive(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		stopArchive := s.old.runInBackground("backup archive --every 1s " + s.location)
		s.recent.runInBackground("follow --temp " + s.t.TempDir() + " " + s.location)
		s.old.mustRun("user delete app")
		time.Sleep(3 * time.Second)
		stopArchive()
		eachFile(s.t, s.dir, os.RemoveAll)
		s.recent.expect(s.takeOver("--accept-loss --no-users"), exitFailed, "cannot reach the follower")
		s.expectRightsBeforeOpening(s.stranger(), func() { s.recent.mustRun(s.takeOver("--accept-loss")) })
		s.expectProtected(s.recent)
		s.recent.expect("user get app", exitFailed, "no user")
	})
}

// TestATransferOfRightsGivesUpWithoutAConfigGroup checks that a lost config group does not make a command hang.
func TestATransferOfRightsGivesUpWithoutAConfigGroup(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 1})
		c.mustRun("user set reader on %R~* +@read")
		nodes := c.nodes()
		m, err := nodes.Map(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		c.Kill(1)
		c.Kill(2)
		source := rights.Source{Enforced: true, Users: rights.UsersOf(&flotillav1.Users{Users: []*flotillav1.User{
			{Name: "app", Rules: []byte("on"), Revision: 1}, {Name: "reader", Rules: []byte("on"), Revision: 1}}})}
		began := time.Now()
		result := rights.Transfer{Source: source, Target: backup.RightsTarget(nodes, m), Caller: rights.Credentials{}.At(m),
			AddsUsers: true, Enforces: true, WarnsInStatus: true}.Run(t.Context())
		expectAll(t, strings.Join(result.Warnings(""), "\n"), "the config group does not answer", `lacks the user "app" of`, "enforced rights")
		if waited := time.Since(began); waited > 20*time.Second {
			t.Errorf("the transfer took %v, want at most 20s", waited)
		}
	})
}

func TestRightsAreNotEnforcedWithoutTLS(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		plain := s.old.startAnother()
		plain.expect("backup restore "+s.location, exitFailed, "nothing was restored: rights cannot be enforced without TLS")
		plain.expect("user get app", exitFailed, "no user")
		plain.mustRun("backup restore --no-users " + s.location)
		plain.expectStatusWarns(lacksUsers, lacksTLS)
	})
}

func TestARestoreDoesNotAdviseUsersThatItCannotEnforce(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		expectNone(s.t, s.old.startAnother().expect("backup restore "+s.location, exitFailed, "a cluster with TLS"), "add --users")
	})
}

// TestABackupThatCannotSucceedTakesNoLocation uses a standby, and a user without the right to make backups.
func TestABackupThatCannotSucceedTakesNoLocation(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		s.follow(s.recent)
		other := s.startAnother()
		other.mustRun("put other 1", "user set reader on %R~* +@read +flotilla|status")
		for _, command := range []string{"backup create ", "backup archive "} {
			dir := filepath.Join(s.t.TempDir(), "new")
			s.recent.expect(command+dir, exitFailed, "cannot be backed up now")
			s.as(other, "reader").expect(command+dir, exitFailed, "+flotilla|backup")
			if _, err := os.Stat(dir); err == nil {
				s.t.Errorf("%shas created the location", command)
			}
		}
		dir := s.t.TempDir()
		s.old.mustRun("backup create " + dir)
		s.as(other, "reader").expect("backup create --take-over --accept-loss "+dir, exitFailed, "+flotilla|backup")
		s.old.mustRun("backup create " + dir)
	})
}

// TestATakeOverThatCannotSucceedClaimsNothing deletes the backup with which an archive begins, while no follower runs.
func TestATakeOverThatCannotSucceedClaimsNothing(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		s.follow(s.recent)()
		s.old.mustRun("freeze")
		time.Sleep(5 * time.Second)
		backups, err := filepath.Glob(filepath.Join(s.dir, "records", "[0-9]*"))
		if err != nil || len(backups) != 1 || os.Remove(backups[0]) != nil {
			s.t.Fatalf("got the backups %v and error %v, want to delete one", backups, err)
		}
		s.recent.expect(s.takeOver("--users"), exitFailed, "nothing was changed")
		s.old.mustRun("freeze --undo")
	})
}
