package standby

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/ops/rights"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A standby gets the primary's users just before it opens. The claim tells the follower what the operator has chosen.
//
// Whoever can write to a location without encryption can forge both a user and a claim. So a separate follower never
// adds users from such a location. The take-over adds them itself before it claims the location, and the follower only
// enforces rights.
//
// Once the standby is open, the take-over checks the result. It completes what the follower was not allowed to do.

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
	if p.record == nil {
		p.source = rights.Source{Err: errors.New("this command cannot read the archive")}
	}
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
	certificate *x509.Certificate
	// isTakeOver is true in the process of a take-over. ordered is the choice that the operator has given to that
	// process, and claimed is the one in the claim. Each is "" for the default.
	isTakeOver       bool
	ordered, claimed repository.UsersChoice
	// obstacle, if not nil, says why the take-over installs nothing although it should.
	obstacle error
}

// choice returns the choice that applies, and that a claim must carry.
func (h *usersHandover) choice() repository.UsersChoice {
	if h.obstacle != nil {
		return repository.SkipUsers
	}
	return cmp.Or(h.ordered, h.claimed)
}

// transfer returns the transfer that the choice asks for. repo may be nil.
func (h *usersHandover) transfer(repo *repository.Repository) rights.Transfer {
	isEncrypted := repo != nil && repo.IsEncrypted()
	isWanted := h.choice() == repository.InstallUsers || (h.choice() == "" && isEncrypted)
	isTrusted := isEncrypted || h.ordered == repository.InstallUsers
	return rights.Transfer{Source: h.newest(), Target: backup.RightsTarget(h.standby, h.standbyMap), Caller: rights.CallerOf(h.certificate, h.standbyMap),
		AddsUsers: isWanted && isTrusted, Enforces: isWanted, WarnsInStatus: true}
}

// prepare is the part of a take-over that comes before the follower may open the standby. repo may be nil.
func (h *usersHandover) prepare(ctx context.Context, repo *repository.Repository, primary string) {
	if repo == nil || !h.transfer(repo).Enforces {
		return
	}
	h.updateFromLocation(ctx, repo, primary)
	t := h.transfer(repo)
	if h.obstacle = t.CheckCaller(ctx); h.obstacle == nil && !repo.IsEncrypted() {
		t.Enforces, t.WarnsInStatus = false, false
		// The method complete reports any failure.
		t.Run(ctx)
	}
}

// install is the last step before a standby opens. A take-over prints nothing here, because it reports the end result.
func (h *usersHandover) install(ctx context.Context, repo *repository.Repository, logf func(string, ...any)) {
	result := h.transfer(repo).Run(ctx)
	if !h.isTakeOver && ctx.Err() == nil {
		LogRights(result, logf)
	}
}

// complete is the last step of a take-over. wasOpen is true if the standby had opened before the command began. Its
// operator may have deleted users since, so only an order then changes them, and only until one has succeeded.
func (h *usersHandover) complete(ctx context.Context, repo *repository.Repository, primary string, wasOpen bool) rights.Result {
	if h.claimed == repository.UsersInstalled {
		return rights.Result{}
	}
	h.updateFromLocation(ctx, repo, primary)
	t := h.transfer(repo)
	if wasOpen && h.ordered != repository.InstallUsers {
		t.AddsUsers, t.Enforces, t.WarnsInStatus = false, false, false
	}
	r := t.Run(ctx)
	r.Err = cmp.Or(r.Err, h.obstacle)
	return r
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
