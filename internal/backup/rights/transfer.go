package rights

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/userfile"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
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
	// KeepsExisting leaves out "default", and the other users that would replace one of the target.
	KeepsExisting bool
	// AcceptsExposure is true if the target opens even if it is less protected than the source.
	AcceptsExposure bool
	// WarnsInStatus makes the target's status show what is still missing, unless the target stays closed.
	WarnsInStatus bool
}

// ErrUntrusted means that the target lacks rights which the transfer is not allowed to install.
var ErrUntrusted = errors.New("this cluster lacks rights of the old one, and whoever can write to a location without encryption " +
	"could have forged its users. Check them with flotilla backup users, and add --users")

// compare reads the target's users. It does not call the target unless the source has rights.
func (t Transfer) compare(ctx context.Context) Result {
	r := Result{source: t.Source, hasTLS: t.Caller.hasTLS}
	if t.Source.HasRights() {
		var current *flotillav1.Users
		current, r.Err = t.Target.Users(ctx)
		r.isCompared, r.target, r.isEnforced = current != nil, setOf(UsersOf(current)), current.GetEnforced()
		r.guardsDefault = t.Caller.hasTLS || current.GetHasNodePassword()
		r.certificates = mapcodec.DecodeUsers(current).Certificates
	}
	return r
}

// Check returns an error if Run is bound to leave the target less protected than the source. It changes nothing.
func (t Transfer) Check(ctx context.Context) error {
	r := t.compare(ctx)
	t.Caller = t.Caller.among(r.certificates.Nodes)
	if exposure := r.Exposure(); exposure == nil || r.Err != nil || t.Source.Err != nil {
		return exposure
	}
	// These come first, because no flag that installs users would help.
	switch {
	case t.Source.needsEnforcement() && !r.isEnforced && !t.Caller.hasTLS:
		return errNoTLS
	case r.lacksPassword():
		return errNoPassword
	case !t.AddsUsers:
		return ErrUntrusted
	}
	return t.Caller.checkMayInstall(r.target, t.changesFor(r))
}

// Run makes the transfer. Without AcceptsExposure, the target may open only if Result.Exposure returns nil.
func (t Transfer) Run(ctx context.Context) Result {
	r := t.compare(ctx)
	t.Caller = t.Caller.among(r.certificates.Nodes)
	if !t.Source.HasRights() {
		return r
	}
	if r.Err == nil && t.Source.Err == nil {
		r.Err = t.install(ctx, &r)
	}
	if !t.AcceptsExposure && r.Exposure() != nil {
		return r
	}
	// If nothing is missing, this dismisses the warning of an earlier transfer that could not check the users.
	if t.WarnsInStatus && (!r.IsComplete() || t.Source.Err == nil) {
		// An error is ignored, because the result has the same warning. The config group may be lost, or too old.
		_ = t.Target.Change(ctx, &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_MissingRights{MissingRights: r.missingRights()}})
	}
	return r
}

// changes is what a transfer does to its target.
type changes struct {
	users       []User
	formerUsers []uint64
	enforces    bool
	// addsCaller is true if the caller gets a user, so that it is not locked out once rights are enforced.
	addsCaller bool
}

func (t Transfer) changesFor(r Result) (ch changes) {
	if t.AddsUsers {
		ch.formerUsers = r.missingFormerUsers()
		for _, u := range r.target.missingOf(t.Source) {
			replaced, exists := r.target[u.Name]
			if isReplacement := exists || u.Name == access.Default; !isReplacement || !t.KeepsExisting {
				ch.users = append(ch.users, u.withPasswordsOf(replaced))
			}
		}
	}
	if t.Source.needsEnforcement() && !r.isEnforced {
		ch.enforces = t.Enforces
		// Even if another process is going to enforce rights, this one needs its user.
		ch.addsCaller = (t.Enforces || t.AddsUsers) && t.Caller.needsUser(r.target, setOf(ch.users))
	}
	return ch
}

// install changes the target, and keeps r up to date.
func (t Transfer) install(ctx context.Context, r *Result) error {
	ch := t.changesFor(*r)
	if len(ch.users)+len(ch.formerUsers) == 0 && !ch.enforces && !ch.addsCaller {
		return nil
	}
	if err := t.Caller.checkMayInstall(r.target, ch); err != nil {
		return err
	}
	if err := t.addFormer(ctx, ch.formerUsers, r); err != nil {
		return err
	}
	if ch.addsCaller {
		if err := t.add(ctx, []User{t.Caller.newUser()}, r.target); err != nil {
			return err
		}
		r.AddedCaller = t.Caller.name
	}
	// A rejected user does not prevent the enforcement, which then keeps its certificate out.
	addErr := t.add(ctx, ch.users, r.target)
	hasFailed := addErr != nil && (!errors.Is(addErr, ErrRejected) || t.Caller.needsUser(r.target, nil /* added */))
	if !ch.enforces || hasFailed {
		return addErr
	}
	err := t.Target.Change(ctx, &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_Enforce{Enforce: true}, Confirm: true})
	if err != nil {
		return fmt.Errorf("enforcing rights: %w", err)
	}
	r.isEnforced = true
	return addErr
}

// formerUsersAtOnce limits the deleted users in one request.
const formerUsersAtOnce = 4096

// addFormer makes the target remember deleted users, and enters them in r.
func (t Transfer) addFormer(ctx context.Context, digests []uint64, r *Result) error {
	for part := range slices.Chunk(digests, formerUsersAtOnce) {
		change := &flotillav1.ChangeAccessRequest_AddFormerUsers{AddFormerUsers: &flotillav1.FormerUsers{Digests: part}}
		if err := t.Target.Change(ctx, &flotillav1.ChangeAccessRequest{Change: change, Confirm: true}); err != nil {
			return fmt.Errorf("adding the names of deleted users: %w", err)
		}
		r.certificates.FormerUsers = append(r.certificates.FormerUsers, part...)
	}
	return nil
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
