package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/rights"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A standby opens to clients only with the primary's users and rights, unless the operator has chosen to leave them out.
// Two processes share the work: the take-over, which promotes the standby, and the follower, which feeds it from the
// archive. The take-over signals the follower with a claim: it makes the standby the owner of the archive's location.
//
//  1. The take-over refuses at once if it could not install them.
//  2. Just before it claims the location, it adds the users. Whoever can write to a location without encryption can forge
//     both a user and a claim, so a separate follower never adds users from such a location.
//     The take-over replaces no user yet, and leaves "default" alone, because that might lock the follower out.
//  3. The claim tells the follower what the operator has chosen, or that nothing is missing any more.
//  4. Otherwise the follower installs the rest and enforces rights, as its last step before it opens the standby. The
//     take-over leaves that to it, because enforcing would lock out a follower that has no user yet.
//  5. A follower that cannot do so marks the standby as complete, stops reporting, and waits. The take-over then
//     installs the rights and opens the standby, without reading the archive.

// primaryUsers holds the rights in the primary's newest known record. A follower needs them if the location is lost.
type primaryUsers struct {
	// record is nil until one has been read.
	record *backup.Record
	source rights.Source
	// damaged is the name of the latest record that was found damaged, or "".
	damaged string
}

// newest returns the primary's newest rights. They are unknown if a damaged record may have changed them.
func (p *primaryUsers) newest() rights.Source {
	if p.damaged != "" && (p.record == nil || p.record.Precedes(p.damaged)) {
		return p.source.Outdated(fmt.Errorf("the newest record, %s, is damaged", p.damaged))
	}
	return p.source
}

// update reads the users of a record, unless they are known or a newer record has been read.
func (p *primaryUsers) update(ctx context.Context, repo *repository.Repository, r *backup.Record) {
	if r == p.record || (p.record != nil && r.Cut < p.record.Cut) {
		return
	}
	if p.record == nil || p.source.Err != nil || !r.HasSameUsers(p.record) {
		ctx, cancel := context.WithTimeout(ctx, backup.LocationTimeout)
		defer cancel()
		source := backup.ReadUsers(ctx, repo, r)
		// An unchanged list is stored again from time to time. If that copy is unreadable, the known one is as good.
		if source.Err == nil || !p.hasRevisionOf(r) {
			p.source = source
		}
	}
	p.record = r
}

// hasRevisionOf reports whether the users of a record have been read from an earlier one.
func (p *primaryUsers) hasRevisionOf(r *backup.Record) bool {
	isKnown := p.record != nil && p.source.Err == nil
	return isKnown && r.Users != nil && !r.Users.Unknown && r.Users.Revision == p.record.Users.Revision
}

// updateFromLocation reads the users of the newest record at the location. repo may be nil. If the location cannot be
// read, the known users stay.
func (p *primaryUsers) updateFromLocation(ctx context.Context, repo *repository.Repository, primary string) {
	if repo == nil {
		return
	}
	listCtx, cancel := context.WithTimeout(ctx, backup.LocationTimeout)
	defer cancel()
	r, damaged, err := backup.NewestRecord(listCtx, repo, primary)
	p.damaged = cmp.Or(damaged, p.damaged)
	if err == nil {
		p.update(ctx, repo, r)
	}
}

// usersHandover gives a standby the rights of its primary.
type usersHandover struct {
	primaryUsers
	standby backup.Cluster
	// standbyMap may be out of date.
	standbyMap  *shardmap.Map
	credentials rights.Credentials
	// isTakeOver is true in the process of a take-over. ordered is the choice that the operator has given to that
	// process, and claimed is the one in the claim. Each is "" for the default.
	isTakeOver       bool
	ordered, claimed repository.UsersChoice
	// installed is the last result of the method addUsers.
	installed rights.Result
	// mayOpen is true once the method install has succeeded.
	mayOpen bool
	// advised has the users for which the method advise has last run, and advice is what it has found.
	advised *backup.RecordedUsers
	advice  string
}

// choice returns the choice that applies, and that a claim must carry.
func (h *usersHandover) choice() repository.UsersChoice {
	if h.claimed == repository.UsersInstalled {
		return h.claimed
	}
	return cmp.Or(h.ordered, h.claimed)
}

// isSettled reports whether the standby may open whatever rights it has.
func (h *usersHandover) isSettled() bool {
	return h.choice() == repository.SkipUsers || h.choice() == repository.UsersInstalled
}

// mayHaveOldFollower reports whether the follower may be of release 0.8.0, which opens a standby that lacks users.
func (h *usersHandover) mayHaveOldFollower() bool { return h.standbyMap.Level < protocol.Level9 }

// transfer returns the transfer that the choice asks for. repo may be nil.
func (h *usersHandover) transfer(repo *repository.Repository) rights.Transfer {
	source := h.newest()
	if h.record == nil {
		// With TLS, assume that the primary kept some certificates out.
		source = rights.Source{Err: errors.New("this command cannot read the archive"), MayHaveUsers: true, MayHaveEnforced: h.credentials.Certificate != nil}
	}
	isWanted := h.choice().Installs(repo)
	isTrusted := h.ordered.Installs(repo)
	return rights.Transfer{Source: source, Target: backup.RightsTarget(h.standby, h.standbyMap), Caller: h.credentials.At(h.standbyMap),
		AddsUsers: isWanted && isTrusted, Enforces: isWanted, AcceptsExposure: h.isSettled(), WarnsInStatus: true}
}

// advise tells the operator of a follower what a take-over will need, whenever the primary's users change that.
func (h *usersHandover) advise(ctx context.Context, repo *repository.Repository, logf func(string, ...any)) {
	if h.isTakeOver || h.record == nil || h.record.Users == nil {
		return
	}
	if h.advised != nil && h.advised.Revision == h.record.Users.Revision && h.advised.Unknown == h.record.Users.Unknown &&
		h.advised.HasNodePassword == h.record.Users.HasNodePassword {
		return
	}
	h.advised = h.record.Users
	advice := ""
	switch err := h.transfer(repo).Check(ctx); {
	case errors.Is(err, rights.ErrUntrusted):
		advice = "A take-over will need --users or --no-users, because the primary has users, and the archive is not encrypted"
	case err != nil:
		advice = fmt.Sprintf("A take-over with the credentials of this command will need --no-users: %v", err)
	}
	if advice != "" && advice != h.advice && ctx.Err() == nil {
		logf("%s", advice)
	}
	h.advice = advice
}

// check returns an error if a take-over could not give the standby the primary's rights. It changes nothing. repo may be
// nil.
func (h *usersHandover) check(ctx context.Context, repo *repository.Repository, primary string) error {
	if h.isSettled() {
		return nil
	}
	h.updateFromLocation(ctx, repo, primary)
	if err := h.transfer(repo).Check(ctx); err != nil {
		return fmt.Errorf("the standby stays closed: %w", rights.WithOverride(err))
	}
	return nil
}

// addUsers is the part of a take-over that comes before the follower may open the standby. If nothing is missing
// afterwards, it changes the choice to UsersInstalled. repo may be nil.
func (h *usersHandover) addUsers(ctx context.Context, repo *repository.Repository, primary string) error {
	if err := h.check(ctx, repo, primary); err != nil || h.isSettled() {
		return err
	}
	t := h.transfer(repo)
	t.Enforces, t.WarnsInStatus, t.KeepsExisting = false, false, !h.mayHaveOldFollower()
	addedCaller := h.installed.AddedCaller
	h.installed = t.Run(ctx)
	h.installed.AddedCaller = cmp.Or(h.installed.AddedCaller, addedCaller)
	if err := h.installed.Exposure(); err != nil && h.installed.Err != nil {
		return fmt.Errorf("the standby stays closed: %w", rights.WithOverride(err))
	}
	if h.installed.Summary() != "" {
		h.claimed = repository.UsersInstalled
	}
	return nil
}

// install is the last step before a standby opens. It returns an error if the standby must stay closed. A take-over prints
// nothing here, because it reports the end result.
func (h *usersHandover) install(ctx context.Context, repo *repository.Repository, logf func(string, ...any)) error {
	if h.mayOpen || h.choice() == repository.UsersInstalled {
		h.mayOpen = true
		return nil
	}
	result := h.transfer(repo).Run(ctx)
	if err := result.Exposure(); err != nil && !h.isSettled() {
		if h.isTakeOver {
			return backup.Final(fmt.Errorf("the standby stays closed: %w", rights.WithOverride(err)))
		}
		// The cause is not wrapped, because the follower must wait even if it lacks a right.
		return errors.New("the standby stays closed until flotilla take-over has installed the primary's rights, or has --no-users: " + err.Error())
	}
	if !h.isTakeOver && ctx.Err() == nil {
		LogRights(result, logf)
	}
	h.mayOpen = true
	return nil
}

// complete is the last step of a take-over. wasOpen is true if the standby had opened before the command began. Its
// operator may have deleted users since, so only an order then changes them, and only until one has succeeded.
func (h *usersHandover) complete(ctx context.Context, repo *repository.Repository, primary string, wasOpen bool) (rights.Result, error) {
	if h.claimed == repository.UsersInstalled {
		return h.installed, nil
	}
	h.updateFromLocation(ctx, repo, primary)
	t := h.transfer(repo)
	if wasOpen && h.ordered != repository.InstallUsers {
		t.AddsUsers, t.Enforces, t.WarnsInStatus = false, false, false
	}
	r := t.Run(ctx)
	r.AddedCaller = cmp.Or(r.AddedCaller, h.installed.AddedCaller)
	// A follower of release 0.8.0 opens the standby even if it could not enforce rights.
	if err := r.Exposure(); err != nil && t.Enforces && t.Source.Err == nil {
		return r, fmt.Errorf("the standby has taken over, and serves, but %w", err)
	}
	return r, nil
}

// LogRights prints which of the primary's rights a former standby has.
func LogRights(r rights.Result, logf func(format string, args ...any)) {
	if summary := r.Summary(); summary != "" {
		logf("%s", summary)
	}
	for _, warning := range r.Warnings("to add the missing users, run flotilla take-over LOCATION --users, with its other flags, as a user that may set them") {
		logf("WARNING: %s", warning)
	}
}
