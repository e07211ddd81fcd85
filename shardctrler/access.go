package shardctrler

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// ChangeAccess creates, changes or deletes users, turns the enforcement of their rights on or off, or records the
// restore of a backup and the rights that it has left out. It is a method of the Access service.
func (c *Controller) ChangeAccess(ctx context.Context, r *flotillav1.ChangeAccessRequest) (*flotillav1.ChangeAccessResponse, error) {
	answer, err := sendOrder(ctx, func(ctx context.Context) (*flotillav1.ChangeAccessResponse, error) {
		return forwardTo(ctx, c, func(ctx context.Context) (*flotillav1.ChangeAccessResponse, error) {
			return c.changeAccess(ctx, r)
		}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.ChangeAccessResponse, error) {
			return flotillav1.NewAccessClient(conn).ChangeAccess(ctx, r)
		})
	})
	if err == nil && hopsOf(ctx) == 0 {
		c.awaitRevision(ctx, answer.Revision, c.activeUsersRevision)
	}
	return answer, err
}

// changeAccess applies the request on the leader of the config group.
func (c *Controller) changeAccess(ctx context.Context, r *flotillav1.ChangeAccessRequest) (*flotillav1.ChangeAccessResponse, error) {
	outcome, s, err := c.decideOrder(ctx, order{subject: accessSubject(r),
		command: func(s *topology.State) (topology.Command, error) { return accessCommand(s, r) }})
	if err != nil {
		return nil, err
	}
	return &flotillav1.ChangeAccessResponse{Revision: s.Access.Revision, Deleted: uint32(outcome.Deleted)}, nil
}

// accessSubject names what a request changes. That is the subject of its order, as an operator's command is called.
func accessSubject(r *flotillav1.ChangeAccessRequest) string {
	switch deleted := r.GetDeleteUsers().GetNames(); {
	case r.GetSetUser() != nil:
		return subjectOf(subjectUsers, "user", string(r.GetSetUser().Name))
	case len(deleted) == 1:
		return subjectOf(subjectUsers, "user", string(deleted[0]))
	case r.GetRestore() != nil, r.GetMissingRights() != nil:
		return subjectRestore
	}
	return subjectUsers
}

// accessCommand converts a request to a command. It returns nil if the request changes nothing.
func accessCommand(s *topology.State, r *flotillav1.ChangeAccessRequest) (topology.Command, error) {
	switch change := r.Change.(type) {
	case *flotillav1.ChangeAccessRequest_SetUser:
		name := string(change.SetUser.GetName())
		oldUser, _ := s.User(name)
		rules, err := access.Edit(name, oldUser.Rules, toStrings(change.SetUser.GetRules()))
		switch {
		case err != nil:
			return nil, topology.Invalidf("%v", err)
		case rules == oldUser.Rules && !s.Access.Missing.Users:
			return nil, nil
		}
		return topology.PutUser{Name: name, Rules: rules, BaseRevision: oldUser.Revision, RedactedRules: redactRules(rules)}, nil
	case *flotillav1.ChangeAccessRequest_DeleteUsers:
		var existing []string
		for _, name := range toStrings(change.DeleteUsers.GetNames()) {
			if name == access.Default {
				return nil, topology.Invalidf("%v", access.ErrDeleteDefault)
			}
			if _, exists := s.User(name); exists && len(existing) < limits.UsersMax {
				existing = append(existing, name)
			}
		}
		return topology.DeleteUsers{Names: existing}, nil
	case *flotillav1.ChangeAccessRequest_AddFormerUsers:
		command := topology.AddFormerUsers{Digests: change.AddFormerUsers.GetDigests()}
		return command, command.Check(s)
	case *flotillav1.ChangeAccessRequest_Enforce:
		return topology.SetEnforced{On: change.Enforce}, nil
	case *flotillav1.ChangeAccessRequest_Restore:
		return topology.NoteRestore{Description: describeRestore(change.Restore)}, nil
	case *flotillav1.ChangeAccessRequest_MissingRights:
		return topology.MissingRights{Users: change.MissingRights.GetUsers(), Enforcement: change.MissingRights.GetEnforcement()}, nil
	}
	return nil, topology.Invalidf("the request names no change")
}

// missingRightsConcerns warns of the rights that a restore or a take-over has left out.
func missingRightsConcerns(s *topology.State) []*flotillav1.Concern {
	const dismissal = "If that is intended, run flotilla access dismiss"
	missing := s.Access.Missing
	var texts []string
	if missing.Users {
		texts = append(texts, "this cluster has the keys of another one, but did not get its users or passwords: set them with flotilla user set. "+
			"If that is intended, or if the nodes now have the missing --resp-password-file, run flotilla access dismiss")
	}
	if missing.Enforcement {
		remedy := "a certificate without a user may do everything: run flotilla access enforce. "
		if topology.LacksTLS(s) {
			remedy = "anyone can claim to be a node: start the nodes with TLS. "
		}
		texts = append(texts, "this cluster has the keys of one that enforced rights, or may have, but here "+remedy+dismissal)
	}
	return concern.Other.Warnings(texts...)
}

// describeRestore returns the text of the event for a restore. Despite its name, a RestoreNote may also describe
// anything else that closes the cluster to clients or opens it again, such as a freeze or an import.
func describeRestore(r *flotillav1.RestoreNote) string {
	switch {
	case r.GetAbandoned():
		return fmt.Sprintf("the restore of backup %.200q is given up, and its keys are deleted", r.GetBackup())
	case r.GetThawed():
		return "the cluster is no longer frozen"
	case r.GetReason() == flotillav1.Closure_FREEZE:
		return "the cluster is frozen"
	case r.GetReason() == flotillav1.Closure_FOLLOW:
		return fmt.Sprintf("a follower has begun to write to this standby (%.200q)", r.GetBackup())
	case r.GetReason() == flotillav1.Closure_IMPORT:
		return fmt.Sprintf("a Redis is being imported (%.200q)", r.GetBackup())
	case r.GetLive() != "":
		return "missing keys are being restored: " + strings.ToValidUTF8(r.GetLive(), "?")
	case r.GetBackup() == "":
		return "some keys of a backup are being restored"
	}
	return fmt.Sprintf("backup %.200q is being restored", r.GetBackup())
}

func toStrings(all [][]byte) []string {
	out := make([]string, len(all))
	for i, b := range all {
		out[i] = string(b)
	}
	return out
}

func toBytes(all []string) (out [][]byte) {
	for _, text := range all {
		out = append(out, []byte(text))
	}
	return out
}

var storedPassword = regexp.MustCompile(`(?m)^#.*$`)

// redactRules formats stored rules for an event. It hides the password hashes, because events can be read by
// users who must not see the hashes.
func redactRules(rules string) string {
	return strings.ToValidUTF8(strings.ReplaceAll(storedPassword.ReplaceAllString(rules, "(password)"), "\n", " "), "?")
}

// withCaller wraps an order in a command that names the calling user and its host.
func withCaller(ctx context.Context, command topology.Command) topology.Command {
	caller := access.CallerOf(ctx)
	bounded := func(text string) string {
		return strings.ToValidUTF8(text[:min(len(text), limits.UserNameBytesMax)], "?")
	}
	signed := topology.UserOrder{User: bounded(caller.Name()), Host: bounded(access.HostOf(caller)), Order: command}
	_, isInit := command.(topology.Init)
	if (isInit && signed.Host != "") || (topology.IsOrder(command) && signed.User+signed.Host != "") {
		return signed
	}
	return command
}
