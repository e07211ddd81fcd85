package rights

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/userfile"
)

// changesAtOnce limits the users that are set concurrently. One at a time, thousands would take minutes over a long link.
const changesAtOnce = 16

// Target is the cluster that gets the rights. Its methods give up after a limited time.
type Target interface {
	// Users returns the current users. If the config group does not respond, it returns an error, together with a node's
	// copy if there is one.
	Users(context.Context) (*flotillav1.Users, error)
	// Change changes the users. The error matches ErrRejected if only this change is impossible.
	Change(context.Context, *flotillav1.ChangeAccessRequest) error
}

// ErrRejected means that the target does not accept a change, such as a user with a rule of a later release.
var ErrRejected = errors.New("the cluster rejects it")

// Transfer gives a target the rights of a source. If AddsUsers and Enforces are false, it only compares them.
type Transfer struct {
	Source Source
	Target Target
	Caller Caller
	// AddsUsers adds the missing users, and Enforces enforces rights if the source did.
	AddsUsers, Enforces bool
	// WarnsInStatus makes the target's status show what is still missing afterwards.
	WarnsInStatus bool
}

// Run makes the transfer. It does not call the target unless the source is known to have had rights.
func (t Transfer) Run(ctx context.Context) Result {
	r := Result{source: t.Source}
	if !t.Source.HasRights() {
		return r
	}
	current, err := t.Target.Users(ctx)
	r.isCompared, r.target, r.isEnforced = current != nil, setOf(UsersOf(current)), current.GetEnforced()
	r.Err = err
	if err == nil && t.Source.Err == nil {
		r.Err = t.install(ctx, &r)
	}
	// If nothing is missing, this dismisses the warning of an earlier transfer that could not check the users.
	if t.WarnsInStatus && (!r.IsComplete() || t.Source.Err == nil) {
		// An error is ignored, because the result has the same warning. The config group may be lost, or too old.
		_ = t.Target.Change(ctx, &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_MissingRights{MissingRights: r.missingRights()}})
	}
	return r
}

// CheckCaller returns an error if a full transfer would lock the caller out, whoever makes it. It changes nothing, and
// returns nil if the target's users cannot be read.
func (t Transfer) CheckCaller(ctx context.Context) error {
	if t.Source.Err != nil || !t.Source.HasRights() {
		return nil
	}
	current, _ := t.Target.Users(ctx)
	if current == nil {
		return nil
	}
	existing := setOf(UsersOf(current))
	return t.Caller.checkKeepsRights(existing, existing.missingOf(t.Source), t.Source.Enforced && !current.GetEnforced())
}

// install changes the target, and keeps r up to date.
func (t Transfer) install(ctx context.Context, r *Result) error {
	var missing []User
	if t.AddsUsers {
		missing = r.target.missingOf(t.Source)
	}
	enforces := t.Enforces && t.Source.Enforced && !r.isEnforced
	if err := t.Caller.checkKeepsRights(r.target, missing, enforces); err != nil {
		return err
	}
	// A rejected user does not prevent the enforcement, which then keeps its certificate out.
	addErr := t.add(ctx, missing, r.target)
	if !enforces || (addErr != nil && !errors.Is(addErr, ErrRejected)) {
		return addErr
	}
	err := t.Target.Change(ctx, &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_Enforce{Enforce: true}, Confirm: true})
	if err != nil {
		return fmt.Errorf("enforcing rights: %w", err)
	}
	r.isEnforced = true
	return addErr
}

// add sets users at the target, and enters those that succeed in existing. It continues after a rejection.
func (t Transfer) add(ctx context.Context, users []User, existing userSet) error {
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(changesAtOnce)
	errs := make([]error, len(users))
	for i, u := range users {
		calls.Go(func() error {
			// The last changes wait for confirmations, so that the nodes have all users before the cluster opens.
			isAmongLast := i >= len(users)-changesAtOnce
			errs[i] = t.Target.Change(ctx, &flotillav1.ChangeAccessRequest{Change: u.change(), Confirm: isAmongLast})
			if errors.Is(errs[i], ErrRejected) {
				return nil
			}
			return errs[i]
		})
	}
	err := calls.Wait()
	for i, u := range users {
		if errs[i] == nil {
			existing[u.Name] = u
		} else if err == nil {
			err = fmt.Errorf("user %q: %w", u.Name, errs[i])
		}
	}
	return err
}

// change returns the request that gives a cluster exactly this user.
func (u User) change() *flotillav1.ChangeAccessRequest_SetUser {
	rules := userfile.Replacing(u.rules())
	if u.IsUnchanged {
		// Setting its rights would count as a change, and then enforcing rights would no longer lock the user "default".
		rules = u.limitRules()
	}
	return &flotillav1.ChangeAccessRequest_SetUser{SetUser: &flotillav1.SetUser{Name: []byte(u.Name),
		Rules: report.ConvertAll(rules, func(rule string) []byte { return []byte(rule) })}}
}
