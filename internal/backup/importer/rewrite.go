package importer

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// rewrite turns a command of a master's stream into one with the same effect that a client may send to Flotilla. name
// is the command's name in lower case. The result is nil if the command changes nothing that Flotilla stores. If the
// client of the master has used a feature that Flotilla lacks, missingFeature names it. rewrite may modify args.
func rewrite(name string, args [][]byte) (_ [][]byte, missingFeature string) {
	switch name {
	case "xadd", "xtrim":
		return rewriteStreamOptions(args)
	case "xcfgset", "xidmprecord":
		return nil, idempotentAdd
	case "set":
		return rewriteSet(args)
	case "delex":
		// A master replicates DELEX only if it has deleted the key.
		return append([][]byte{[]byte("DEL")}, args[1:min(2, len(args))]...), "DELEX"
	case "function":
		if len(args) > 1 && isOneOf(args[1], "flush") {
			// There is nothing to flush, because a source with functions cannot be imported.
			return nil, ""
		}
	}
	return args, ""
}

const idempotentAdd = "XADD IDMP"

// rewriteStreamOptions removes options of XADD and XTRIM that the master has already dealt with. A master replaces an
// approximate threshold by the exact one that it has reached, but leaves LIMIT in place, which its replicas ignore.
func rewriteStreamOptions(args [][]byte) (_ [][]byte, missingFeature string) {
	for i := 2; i+1 < len(args); {
		switch option := args[i]; {
		case isOneOf(option, "nomkstream", "keepref", "delref", "acked"):
			i++
		case isOneOf(option, "maxlen", "minid") && (string(args[i+1]) == "=" || string(args[i+1]) == "~"):
			i += 3
		case isOneOf(option, "maxlen", "minid"):
			i += 2
		case isOneOf(option, "limit"):
			args = slices.Delete(args, i, i+2)
		case isOneOf(option, "idmpauto"):
			args = slices.Delete(args, i, i+2)
			missingFeature = idempotentAdd
		case isOneOf(option, "idmp") && i+2 < len(args):
			args = slices.Delete(args, i, i+3)
			missingFeature = idempotentAdd
		case missingFeature != "" && string(option) == "*":
			// The master has assigned no ID, so the entry was a duplicate.
			return nil, missingFeature
		default:
			// This is the entry's ID, which ends the options.
			return args, missingFeature
		}
	}
	return args, missingFeature
}

// rewriteSet removes conditions on the digest of the old value. A master sends a SET only if its condition was met.
func rewriteSet(args [][]byte) (_ [][]byte, missingFeature string) {
	for i := 3; i+1 < len(args); {
		switch {
		case isOneOf(args[i], "ifdeq", "ifdne"):
			args = slices.Delete(args, i, i+2)
			missingFeature = "SET with IFDEQ or IFDNE"
		case isOneOf(args[i], "ifeq", "ifne"):
			i += 2
		default:
			i++
		}
	}
	return args, missingFeature
}

func isOneOf(arg []byte, words ...string) bool {
	return slices.ContainsFunc(words, func(word string) bool { return syntax.IsWord(arg, word) })
}

// warnOfMissingFeatures tells the operator about features that rewrite has removed.
func (im *Import) warnOfMissingFeatures(features []string) {
	for _, feature := range features {
		im.note("WARNING: a program uses %s, which Flotilla lacks. Its writes are imported, "+
			"but it will get errors after the switch", feature)
	}
}
