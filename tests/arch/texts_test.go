package arch

import (
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"
)

const oldTextPackage = "internal/base/storedtext"

// otherTextMatches lists the places that look like a match on one of our messages, by the reason why they are none.
var otherTextMatches = map[string][]string{
	"the words are those of Go, a library or the system": {
		"client/grpc.go:readableError",
		"client/grpc.go:withTLSHint",
		"cmd/flotilla/internal/usercmd/etcd.go:withoutCode",
		"cmd/flotilla/internal/devcluster/startup.go:withPortAdvice",
		"cmd/flotilla/internal/cli/usage.go:negativeNumberError",
		"cmd/flotilla/internal/cli/usage.go:FlagError",
		"cmd/flotilla/internal/cli/usage.go:unknownCommand",
		"cmd/flotilla/internal/cli/usage.go:missingFlags",
		"cmd/flotilla/internal/cli/usage.go:exclusiveFlags",
		"gossip/join.go:diagnoseKey",
		"gossip/logwriter.go:Write",
		"gossip/logwriter.go:isKeyMismatch",
		"internal/storage/disk/claim.go:lockError",
		"internal/network/hosts/hosts.go:reason",
		"internal/network/tlsfiles/set.go:pairError",
		"internal/ops/admin/advice.go:certificateAdvice",
		"internal/ops/admin/call.go:CallService",
		"internal/ops/admin/kv.go:Explain",
		"internal/ops/admin/probe.go:probeTLS",
		"internal/ops/debugbundle/redact.go:dataStart",
		"internal/backup/importer/discover.go:refusesAccess",
		"node/internal/security/trust.go:findMismatch",
		"raft/statestore/internal/pebblefiles/texts.go:failedFile",
		"raft/statestore/internal/pebblefiles/texts.go:failedFileIn",
		"raft/statestore/internal/pebblefiles/texts.go:inconsistentFiles",
		"raft/statestore/internal/pebblefiles/texts.go:isStalledByLevel0",
	},
	"it is also built against earlier clients, whose errors have no kind": {
		"internal/ops/history/store.go:isDenied",
	},
	"only tests call it": {
		"shardctrler/internal/topologytest/cluster.go:WantRefusal",
	},
	"the words are those of Redis": {
		"client/errors.go:Is",
		"internal/keys/access/user.go:IsRedisError",
		"internal/keys/catalog/waits.go:lastIDIn",
		"internal/backup/exporter/server.go:check",
		"internal/backup/exporter/server.go:keyCounts",
		"internal/backup/importer/inventory.go:tryCommand",
		"internal/redis/redistest/redistest.go:launch",
	},
	"the text is a command, a header, a format string or a part of a file": {
		"internal/storage/disk/format.go:readFormat",
		"internal/storage/disk/names.go:ReadContents",
		"internal/etcd/etcdport/caller.go:callerOf",
		"internal/backup/repository/repository.go:parseFormat",
		"internal/backup/importer/position.go:isFromFiles",
		"internal/backup/importer/position.go:read",
		"cmd/flotilla/internal/planfile/table.go:totalLabel",
		"raft/rsm/backup.go:readBackupHead",
	},
	"it lays out any message, or avoids printing something twice": {
		"cmd/flotilla/internal/backupcmd/backupverify.go:verifyFiles",
		"cmd/flotilla/internal/backupcmd/import.go:listProblems",
		"cmd/flotilla/internal/inspectcmd/status.go:printConcerns",
		"internal/storage/datadir/stores.go:WrapError",
		"internal/ops/admin/client.go:OneLine",
		"internal/ops/console/health.go:sentence",
	},
	"the same process has made the text from the same constant, so it can be reworded": {
		"gossip/logwriter.go:Write",
		"internal/redis/script/script.go:Run",
		"internal/redis/resp/admission.go:admit",
		"internal/redis/resp/config.go:runConfigSet",
		"internal/redis/resp/reader.go:run",
		"internal/redis/resp/skips.go:recordIfFailedWrite",
		"shardctrler/internal/planner/explain_check.go:checkDecision",
		"shardkv/internal/machine/exactly_once.go:openSession",
	},
}

// TestNoDecisionDependsOnOurOwnWords checks that rewording a message cannot change what the product does.
func TestNoDecisionDependsOnOurOwnWords(t *testing.T) {
	var files []sourceFile
	eachFile(t, func(pkg, file string, _ []string) {
		isForTests := strings.HasSuffix(file, "_test.go") || strings.HasPrefix(file, "tests/") || strings.HasPrefix(file, "internal/testkit/")
		if !isForTests && pkg != oldTextPackage && !strings.HasSuffix(file, ".pb.go") {
			files = append(files, parseSource(t, file, nil))
		}
	})
	isUsed := make(map[string]bool)
	for _, places := range otherTextMatches {
		for _, place := range places {
			isUsed[place] = false
		}
	}
	for _, m := range findTextMatches(files) {
		if _, isListed := isUsed[m.place]; isListed {
			isUsed[m.place] = true
			continue
		}
		t.Errorf("%s: %s matches the text of a message: send a kind or a typed error instead (see %s). "+
			"If the text is not ours, add the place to otherTextMatches", m.place, m.code, oldTextPackage)
	}
	for place, used := range isUsed {
		if !used {
			t.Errorf("%s matches no text: remove it from otherTextMatches", place)
		}
	}
}

// parseSource parses the given source, or the file itself if the source is nil.
func parseSource(t *testing.T, file string, source any) sourceFile {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), filepath.Join("../..", file), source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	return sourceFile{file, parsed}
}

func TestTextMatchesAreFound(t *testing.T) {
	other := parseSource(t, "base/protocol/a.go", `package protocol
		const DamagedPrefix, TimedOut, DeniedPrefix = "data is damaged: ", "no answer in time", "NOPERM "
		var ErrNoCluster = errors.New("there is no cluster yet")`)
	isFound := func(code string) bool {
		own := parseSource(t, "own/b.go", `package own; const removedText = "this node " + "was removed"; func f() { `+code+` }`)
		return len(findTextMatches([]sourceFile{other, own})) > 0
	}
	for _, code := range []string{
		`strings.Cut(e.Reason, ", before name ")`,
		"const noZone = ` zone \"\" addr `; strings.Contains(before, noZone)",
		`strings.Contains(text, removedText)`,
		`strings.Contains(text, " is on probation")`,
		`slices.ContainsFunc(lines, func(text string) bool { return strings.HasPrefix(text, "planning stopped") })`,
		`strings.HasPrefix(text, protocol.DamagedPrefix)`,
		`strings.HasPrefix(message, protocol.DeniedPrefix)`,
		`strings.HasPrefix(status.Convert(err).Message(), prefix)`,
		`strings.HasPrefix(text, withoutCode(removedText))`,
		`strings.Contains(text, protocol.ErrNoCluster.Error())`,
		`strings.TrimPrefix(text, fmt.Sprintf("operation %d: ", id))`,
		`strings.Cut(err.Error(), ": ")`,
		`text := err.Error(); strings.Contains(text, "etcd")`,
		`for _, line := range s.GetWaitingFor() { strings.Cut(line, " ") }`,
		`for _, prefix := range []string{"more nodes"} { strings.HasPrefix(text, prefix) }`,
		`bytes.Contains(body, []byte(removedText))`,
		`fmt.Sscanf(subject, "node %d", &id)`,
		`fmt.Sscanf(strings.TrimPrefix(err.Error(), config), ":%d:", &line)`,
		"regexp.MustCompile(`\\b([Nn]ode |\\d+@)(\\d+)\\b`)",
		"regexp.MustCompile(`((?:\\d+ of|\\w*) )1 ` + `(replicas|shards)`)",
		`pattern.MatchString(err.Error())`,
		`_ = text == protocol.TimedOut`,
		`_ = text != "more of the same kind"`,
		`_ = text == protocol.ErrNoCluster.Error()`,
		`_ = f.Message == "busy"`,
		`switch text { case removedText: }`,
	} {
		if !isFound(code) {
			t.Errorf("not found: %s", code)
		}
	}
	for _, code := range []string{
		`strings.HasPrefix(key, "locks/")`,
		`strings.HasPrefix(fault, "NOTAPPLIED ")`,
		`_ = f.Message == "" || f.Reason == ReasonDeadline || n.State == "down"`,
		`_ = err == protocol.ErrNoCluster`,
		`fmt.Errorf("%s: no such node", removedText)`,
	} {
		if isFound(code) {
			t.Errorf("wrongly found: %s", code)
		}
	}
}
