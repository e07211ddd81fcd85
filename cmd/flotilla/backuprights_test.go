package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
)

// These users lack the optional rights to list and set users.
const (
	setOldBackupUser  = "user set backup on %R~* +flotilla|backup +flotilla|status"
	setOldRestoreUser = "user set restore on ~* +flotilla|restore +flotilla|backup +flotilla|status"
)

// TestOptionalCallsAreNotRecordedAsNeeds runs the commands with certificates that get their users only afterwards.
func TestOptionalCallsAreNotRecordedAsNeeds(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("access enforce --off", "backup create "+s.location)
		s.recent.mustRun("user set ops on ~* &* +@all", "user set reader on", "user set app on")
		job, own := s.as(s.recent, "restore"), s.t.TempDir()
		job.mustRun("backup restore " + s.location)
		s.as(s.recent, "backup").mustRun("backup create " + own)
		s.recent.mustRun("del old")
		job.mustRun("backup restore --keep-existing " + own)
		s.recent.mustRun(setOldBackupUser, setOldRestoreUser+" -flotilla|status")
		s.recent.expect("access enforce", exitOK, "; 0 would be refused")
	})
}

// TestASuccessorWithoutTheRightsDoesNotUndoThem restores a cluster whose successor has set only one user of its own.
func TestASuccessorWithoutTheRightsDoesNotUndoThem(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		time.Sleep(3 * time.Second)
		s.recent.mustRun("backup restore --no-users "+s.location, "user set ops on ~* &* +@all", "backup create --take-over "+s.location)
		third, from := s.startAnother(), " --cluster "+s.old.Map().GetClusterId()+" "+s.location
		origin := []string{s.recent.Map().GetClusterId(), `do not include the users "app", "reader"`}
		printed := third.expect("backup users"+from, exitOK, "rights were enforced")
		expectAll(s.t, printed, origin...)
		expectNone(s.t, printed, "user reader")
		expectAll(s.t, third.expect("backup restore --users"+from, exitOK, "and enforces rights"), origin...)
		s.as(third, "reader").expect("put old 2", exitFailed, "reader")
	})
}

func TestUnknownUsersMayHaveBeenEnforced(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun(setOldBackupUser)
		s.as(s.old, "backup").mustRun("backup create " + s.location)
		s.recent.mustRun(setOldRestoreUser)
		printed := s.as(s.recent, "restore").expect("backup restore --no-users "+s.location, exitOK, "may have enforced rights")
		expectAll(s.t, printed, "a certificate without a user may do everything")
		s.recent.mustRun("user set reader on %R~* +@read")
		s.recent.expectStatusWarns(lacksEnforcement)
	})
}

func TestATakeOverSucceedsIfItsFollowerLocksItOut(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		stopArchive := s.old.runInBackground("backup archive --every 1s " + s.location)
		s.recent.runInBackground("follow --temp " + s.t.TempDir() + " " + s.location)
		time.Sleep(3 * time.Second)
		stopArchive()
		eachFile(s.t, s.dir, os.RemoveAll)
		printed := s.as(s.recent, "stranger").expect(s.takeOver("--accept-loss"), exitOK, "which lock you out")
		expectAll(s.t, printed, "Switch the old primary off")
		s.expectProtected(s.recent)
	})
}

// damageLastRecord overwrites the last record whose name matches a pattern.
func (s *succession) damageLastRecord(pattern string) {
	s.t.Helper()
	files, err := filepath.Glob(filepath.Join(s.dir, "records", pattern))
	if err != nil || len(files) == 0 {
		s.t.Fatalf("got the records %v and error %v, want one to damage", files, err)
	}
	tlstest.Replace(s.t, files[len(files)-1], []byte("damaged"))
}

func TestADamagedRecordBringsNoUserBack(t *testing.T) {
	for name, c := range map[string]struct {
		hasFollower bool
		flags       string
	}{
		"without follower": {flags: "--accept-loss"},
		"ignored":          {hasFollower: true, flags: "--accept-loss --ignore-archive"},
	} {
		t.Run(name, func(t *testing.T) {
			withSuccession(t, true /* isEncrypted */, func(s *succession) {
				stopArchive := s.old.runInBackground("backup archive --every 1s " + s.location)
				if stop := s.recent.runInBackground("follow --temp " + s.t.TempDir() + " " + s.location); !c.hasFollower {
					stop()
				}
				stopArchive()
				time.Sleep(3 * time.Second)
				// This record is damaged from the start, so that the follower never reads it.
				name := time.Now().UTC().Format("2006-01-02T15-04-05.000Z")
				tlstest.Replace(s.t, filepath.Join(s.dir, "records", name), []byte("damaged"))
				s.recent.expect("backup users --cluster "+s.old.Map().GetClusterId()+" "+s.location, exitFailed, "the users are unknown")
				s.recent.expect(s.takeOver(c.flags), exitFailed, name+", is damaged")
				s.recent.protect("ops")
				s.recent.expect(s.takeOver(c.flags), exitFailed, "add --no-users")
				s.recent.expect(s.takeOver(c.flags+" --no-users"), exitOK, name+", is damaged")
				s.recent.expect("user get app", exitFailed, "no user")
				s.recent.expectStatusWarns(lacksUsers)
			})
		})
	}
}

func TestAnOlderDamagedRecordKeepsNoUserBack(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.follow(s.recent)
		s.damageLastRecord("[0-9]*")
		s.old.mustRun("freeze")
		s.recent.expect(s.takeOver(""), exitOK, "has the old one's 3 users")
	})
}

// TestARecordWithoutUsersHidesOlderOnes saves a later record as releases up to 0.7.0 encode it.
func TestARecordWithoutUsersHidesOlderOnes(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		repo := s.repository()
		r, err := backup.LastRecord(s.t.Context(), repo, s.old.Map().GetClusterId())
		if err == nil {
			r.Users = nil
			r.Cut += 1000
			err = repo.Save(s.t.Context(), r.Name+"-later", r)
		}
		if err != nil {
			s.t.Fatal(err)
		}
		s.recent.expect("backup users "+s.location, exitFailed, "the users are unknown")
		s.recent.expect("backup restore --users "+s.location, exitFailed, "the users are unknown")
		expectAll(s.t, s.recent.expect("backup restore --backup "+r.Name+" "+s.location, exitFailed, "which stores none"), "add --no-users")
		s.recent.expect("backup restore --no-users --backup "+r.Name+" "+s.location, exitOK, "which stores none")
	})
}

// Without the status, a backup may lack lost shards, and a cluster may be empty or frozen.
func TestABackupThatCannotSeeTheStatusReplacesNothing(t *testing.T) {
	withSuccession(t, false /* isEncrypted */, func(s *succession) {
		const setBlindUser = "user set backup on %R~* +flotilla|backup +acl|list"
		s.old.mustRun(setBlindUser)
		job := s.as(s.old, "backup")
		job.mustRun("backup create " + s.location)
		time.Sleep(time.Minute)
		job.mustRun("backup create " + s.location)
		time.Sleep(time.Minute)
		expectAll(s.t, job.expect("backup create --keep 1s "+s.location, exitFailed, "--keep deletes nothing"), "+flotilla|status")
		if records, err := backup.LoadRecords(s.t.Context(), s.repository()); len(records) != 3 {
			s.t.Errorf("got %d backups and error %v, want 3", len(records), err)
		}
		expectAll(s.t, job.runArchive(s.location), "--keep deletes nothing")

		s.recent.mustRun(setBlindUser)
		s.as(s.recent, "backup").expect("backup create --take-over "+s.location, exitFailed, "nothing was changed: cannot check")
		s.as(s.recent, "backup").mustRun("backup create --take-over --accept-loss " + s.location)
	})
}
