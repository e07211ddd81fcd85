package machine

import (
	"crypto/sha256"
	"fmt"
	"hash"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// releasedBytes holds, for each feature level and section, the hash of all stored bytes and answers. The first release
// of each level computes the same hashes. The hashes of a level may change only until that level is released.
//
// To take a hash from a release, copy the history into this package in the source of that release, with the helpers that
// it lacks, and run it there at the release's level.
var releasedBytes = map[uint32]map[string]string{
	1: {
		"writes":   "9eb51143b4175b151617ba4aff5e00e5",
		"sessions": "b030a0384dd9417c2b7315f29648531e",
		"refusals": "4126f40ecdd768446eeb449a81580470",
		"moves":    "27c99ac3e4e9f44e6ecdf6784c3497d5",
		"settled":  "6ddc907456c6e023a7d5856119dc485c",
	},
	2: {
		"writes":   "5270bc663cb322636101c2fee35dc4a0",
		"sessions": "e283abd58d245bcf542eba87398af4c5",
		"refusals": "61c9dbc8bcdee56f2a684a93a81c246e",
		"moves":    "a6632a67bd459e43e5645d25f13e26e0",
		"settled":  "5865f9dd1bd6b58406d5387cc1bcb0d9",
		"clocks":   "23bf4a433b630ada6b2459b7d5b21f3b",
		"txns":     "81327fe8f1ca408707656c56b21de11f",

		"values":        "c8a8b825fea75758f2adf9f1e1973599",
		"programs":      "ed58b0250c06868b1e06845db0e4cb15",
		"steps":         "f4531de9197858fdab177946b873a3fe",
		"closures":      "fe66b2e71840d78acf340e10f40e57e9",
		"verifications": "937d30a15ae6946c6d5afe279a4db67d",
		"recoveries":    "3b65214adfe6d0af494b890df557d996",
		"large scans":   "ed29b23425432516570eb1ca1a39f126",
	},
	3: {
		"writes":   "337557561398f059dd5cd4739a43d5a6",
		"sessions": "a2723c0acdf0df73fa2efc0be25e0d63",
		"refusals": "03d6d0faf8726b7810d4a1cf2c05b824",
		"moves":    "63fcfb0e72694ea55fbeb3f794c8a405",
		"settled":  "8e5979439c99acd0ff674208eace7ae3",
		"clocks":   "173f2bb8d448a1a94968beaf611d2e07",
		"txns":     "356a8c3e71a106cec30788a7f8738450",
		"pieces":   "adbc3404f0da7359687820c18ab3e634",
		"strings":  "c9bc3c61e80aaf59bee7d64d88d7b86f",

		"values":        "7c457f6c1c5909261ab44cd297921b5d",
		"programs":      "dd58afe45117e90c8fc1c246cf72dd77",
		"steps":         "93b274c40df81874b6cc98d150b64ae9",
		"closures":      "7b85147187e895238832ddd78f82d8f8",
		"verifications": "3fc039a0bb10b6f272577a0c2a53a158",
		"recoveries":    "d78cbdcd873cafe93fa92be1439a2070",
		"large scans":   "69561ae309b799fb339663f7f1f53b15",
	},
	4: {
		"writes":   "4d5884d57417525e901e86568c85e496",
		"sessions": "c7773db522fa2a168ed4e384553c9502",
		"refusals": "8c803f9f4a4b9804ed38d1d18620ad2b",
		"moves":    "2cc2884a948a79b0196c7ab46a74760b",
		"settled":  "ec05a18625bb2acdbcad773c2e88ff19",
		"clocks":   "99cf981e2ba685db87e1b0c8b1db2b38",
		"txns":     "4f94785cfa3ed7f157b19e2baecfcfad",
		"pieces":   "8828e1f64a5a420c08bbc6c201d91282",
		"strings":  "3f18c61076348f5d50db7afbed263c02",

		"values":   "c574d99efc81e5e85475d74aa3255bd0",
		"programs": "d5aced5828edf6f3015522a14c5c7fc4",
		"steps":    "8ebf6da671cf7999be0a72617a74d57a",
		// This sum is from 0.5.0, because that release reworded the refusal of a frozen group.
		"closures":      "0d41f0e1d4d201a36c30426cbc8cf820",
		"verifications": "be9a5097cf5a662de257371e71dc8938",
		"recoveries":    "86e84de08bec779fb9475cb44f799081",
		"frames":        "911332db7e72dc942018e5f3d66d1c99",
		"watermarks":    "3f89bfcce201c39f90d6f16d19d0d2fe",
		"large scans":   "69561ae309b799fb339663f7f1f53b15",
	},
	5: {
		"writes":   "7b91b9388a992ad9dce2d00db4b81d0d",
		"sessions": "43970aa5b0f4bd355489c992afe2cb69",
		"refusals": "34153504463fe964f393d0fabf6d8142",
		"moves":    "9e2438107608dc87c6a955de5b205ce3",
		"settled":  "4ec54764db559e26f8c87404d115ffbb",
		"clocks":   "414d82b89af85d8ebd95908d87781aa8",
		"txns":     "c4cb8cdb81ed36ad53eaf859bc9efc7f",
		"pieces":   "5f54974a21c829d74afb2e584e151e7c",
		"strings":  "a2871521564ba789d8abcce7f17540e4",

		"values":        "7b3200657698f20f17836fe93a49b158",
		"programs":      "8ee797a41d4c6f81121807eb3749494d",
		"steps":         "85ebb39b0887a17fb1dcca03b0858676",
		"closures":      "60ca5077625579070b830d8989f4da86",
		"verifications": "8bc51b787292d8ff89ac39627d4d15b3",
		"recoveries":    "4b04761f42cf8ff4ed0f82b6deb72464",
		"frames":        "d80f9b18c046f89683571ec9177ee920",
		"watermarks":    "4f6a399c3fc6a9179124bda2674f8f36",
		"large scans":   "69561ae309b799fb339663f7f1f53b15",
	},
	6: {
		"writes":   "b7f4e1dc8a5c69747937b01302ccc720",
		"sessions": "f7803003642176e21186cdc50ddb893a",
		"refusals": "620138a63426bef90b0b7e04ea3ad1b5",
		"moves":    "0b3d0100264ace4f7b028cd70ba24561",
		"settled":  "5c508e1f179bb71e378d1c54157baab4",
		"clocks":   "b1dd35d27988fc5199e337dc12b06ecc",
		"txns":     "dba404ea165582087e7feeb1b40c10d9",
		"pieces":   "1284a68bd88f8d9fd70e36099d8863dc",
		"strings":  "75efa29b4c8abca5192f1b1e8cbb6a57",

		"values":        "aaeb5e6ce4b5a4e5db3b06295cc67958",
		"programs":      "e79387456c0a4e976417ddbbd5f215fa",
		"steps":         "ce1d609269dc4ace019b5cbb64879e26",
		"closures":      "699fabcc7715e5398930e03d5999e5ee",
		"verifications": "454b26ba4de92df8d319128cdc81bf21",
		"recoveries":    "b2bcb38b1ccdf6c417ecf5e4720c69da",
		"frames":        "b4b97d51de7b49a24c353247839086a6",
		"watermarks":    "b5ba5188b4e7343fc61d7579a15416d2",
		"large clears":  "c1b2fd3c8427d901de95fdd857777447",
		"large scans":   "69561ae309b799fb339663f7f1f53b15",
		"backlogs":      "19fa4de4dee8e50eb298dc7def28cb13",
	},
	7: {
		"writes":   "dc2069cf50baa98020caacf9161fccf1",
		"sessions": "0848c7ce9f1c355f70d250fac748e85e",
		"refusals": "d254a8e390cb53b6652c5fdf8fe4b0d7",
		"moves":    "e9eaf12285f02c3fb397370a0efb7151",
		"settled":  "170b90ba924f2a984d1a5f8857f8e0cb",
		"clocks":   "80a756d2e568817ebeafe731b2b03e34",
		"txns":     "133972c42011467faaa55a968de220dd",
		"pieces":   "bc924473647101f54c005d8dc4e3148f",
		"strings":  "3a38efed44fb57fc88a4eba0b241757e",

		"values":        "32507afd0bf6065d7e5ff08fe742443e",
		"programs":      "5d319034a63e7587930b442400973bbe",
		"steps":         "4448c39137c10e77a95ee5deeda672d4",
		"closures":      "cd0170fcef157aa50bd2759b31f93841",
		"verifications": "fc2ccd7ad918dd7c037f8c0cdf9199b4",
		"recoveries":    "7095ad9afe969d926fc589888e9efc3e",
		"frames":        "3ddfc2c57b4f0febf603a6815ea3c308",
		"watermarks":    "dfb4437759c53ed506076002567414b7",
		"large clears":  "5405c2de2fdbef546ffcf51448164f11",
		"inserts":       "bcf8d667cce50459cefc4f7460ff6599",
		"large scans":   "69561ae309b799fb339663f7f1f53b15",
		"backlogs":      "67522b5f22f971f6c12841874bff2c50",
		"rare states":   "048dc5860a8bb826ef98773750188a08",
	},
	8: {
		"writes":   "32db16c4bd27b4b588c3b5c29e6395e6",
		"sessions": "cf74d129129cc34e140bb5a9fcd05125",
		"refusals": "a8e2917eb4fdfcc5d8cd706968314fd1",
		"moves":    "f9ac3c4e17fe9aa0b6952b5c5a5f50c7",
		"settled":  "02999e0c8c9790d82f1fde17b66730f6",
		"clocks":   "4b09c1f4b51146dd8be7d41c7de4c771",
		"txns":     "75320157b314c6e50adb9736b4f90f1f",
		"pieces":   "bc1901906873d9d69de486fa09257f05",
		"strings":  "d72fa1acd327f37119fcf2eb07f2b7d4",

		"values":        "d5c9e417bee769d4f759beffef19834b",
		"programs":      "4ed9d2d76f4c3ac607870dfd658442a1",
		"steps":         "41549356758edbf1f021ee45bc9db6cc",
		"closures":      "7d75f5c76a25bee3861c31a23d93bf9e",
		"verifications": "c1cc68e13810f71471450ee9c920bf84",
		"recoveries":    "97ca545541c5a5d275bff71538e84aa2",
		"frames":        "eac4aa9a909a490d59a38b0115c2a2b9",
		"watermarks":    "0436350aa177942311fcfb2d61c272a6",
		"large clears":  "33270a87f6dc2b6787989eab57985f6f",
		"inserts":       "92dd1d21d1767eaa32d55bf3a01ccf21",
		"large scans":   "69561ae309b799fb339663f7f1f53b15",
		"backlogs":      "414cbe8875ce571af2b4555ecc71389a",
		"rare states":   "bf356ee1eab264d13579632fcc08fe00",
	},
	9: {
		"writes":   "06721b0bda231d7c43e25ef11c11ade4",
		"sessions": "5205ebf204c1bec7026ebe5308d89086",
		"refusals": "d23002b7eb3446eab9730ecf1a335cd2",
		"moves":    "31d04c49320cf64325eeb37b9762f07d",
		"settled":  "01639d28c0e6c408b23b61c2487ffc39",
		"clocks":   "f3d04283caf8b2b80d36333b7b00b7ec",
		"txns":     "437eb2230eea3e9f5f9b56a5e5b3a2b6",
		"pieces":   "134190f0ebaa2569cdb5930406b3a53c",
		"strings":  "1bd938c732677af5e7b433c348a44e8f",

		"values":        "553aaf158d24ef38c7670e4fc20055e7",
		"programs":      "33a5a113fc304c228ebc2b2348717e4c",
		"steps":         "e98f713a7eb43f2f279273b107ce3343",
		"closures":      "8492036267afc360b2e68c4608fc5a63",
		"verifications": "3d6e70a3d131d3841a196e4bc3234d8d",
		"recoveries":    "bc42d55a2ec6a42b5e6509caeef5bf83",
		"frames":        "0555026de7b17c40cc115084b1b1d608",
		"watermarks":    "01630dbd06adf4a7978ebbc83a964b29",
		"large clears":  "db266407bfe24c76d7b4dc3f4fba9099",
		"inserts":       "00456d9eec6d6e00caa707d450801584",
		"large scans":   "69561ae309b799fb339663f7f1f53b15",
		"backlogs":      "84f1e53fdade66cadea7c822174c6e8b",
		"rare states":   "b2f386c8e3710cd713653a46006fcc51",
		"trials":        "c969cb74655c12329508f64592e428a9",
		"ranges":        "86fd3be601c7503db61980420222b68a",
		"shared":        "997d1b0fad7aca0c078d75e69cb517cb",
	},
}

// histories lists the sections of TestReleasedBytes. Each runs at all levels from its first one on.
var histories = []struct {
	name       string
	firstLevel uint32
	record     func(*testing.T, *recording)
}{
	{"writes", protocol.Level1, recordWrites},
	{"sessions", protocol.Level1, recordSessions},
	{"refusals", protocol.Level1, recordRefusals},
	{"moves", protocol.Level1, recordMoves},
	{"settled", protocol.Level1, recordSettled},
	{"clocks", protocol.Level2, recordClocks},
	{"txns", protocol.Level2, recordTxns},
	{"pieces", protocol.Level3, recordPieces},
	{"strings", protocol.Level3, recordStrings},
	{"values", protocol.Level2, recordValues},
	{"programs", protocol.Level2, recordPrograms},
	{"steps", protocol.Level2, recordSteps},
	{"closures", protocol.Level2, recordClosedGroups},
	{"verifications", protocol.Level2, recordVerifications},
	{"recoveries", protocol.Level2, recordRecoveries},
	{"large scans", protocol.Level2, recordLargeScans},
	{"frames", protocol.Level4, recordFrames},
	{"watermarks", protocol.Level4, recordWatermarks},
	{"large clears", protocol.Level6, recordLargeClears},
	{"backlogs", protocol.Level6, recordBacklogs},
	{"inserts", protocol.Level7, recordInserts},
	{"rare states", protocol.Level7, recordRareStates},
	{"trials", protocol.Level9, recordDryRuns},
	{"ranges", protocol.Level9, recordRanges},
	{"shared", protocol.Level9, recordShared},
}

// TestReleasedBytes applies a fixed sequence of commands at each level, and compares all stored
// bytes and all answers with those of the first release of that level. Replicas of different
// releases run in one group, so no byte may differ, not even in the text of a refusal.
//
// Each history also runs with a restart after each entry, so that no result depends on a cache, which may be tuned.
//
// The test also fails if an entry can have something that no history applies successfully; see allKinds.
func TestReleasedBytes(t *testing.T) {
	applied := make(kindSet)
	leftOut := 0
	for _, h := range histories {
		for level := h.firstLevel; level <= protocol.Highest; level++ {
			leftOut++
			t.Run(fmt.Sprintf("%s at level %d", h.name, level), func(t *testing.T) {
				checkReleased(t, &recording{level: level, applied: applied}, h.record, releasedBytes[level][h.name])
				leftOut--
			})
		}
		t.Run(h.name+" with restarts", func(t *testing.T) {
			rec := &recording{level: protocol.Highest, applied: make(kindSet), restartsAlways: true}
			checkReleased(t, rec, h.record, releasedBytes[rec.level][h.name])
		})
	}
	// The flag -run may have selected only some histories.
	if leftOut == 0 {
		checkAllPinned(t, applied)
	}
}

func checkReleased(t *testing.T, rec *recording, section func(*testing.T, *recording), releasedHash string) {
	rec.hash = sha256.New()
	rec.random = rand.New(rand.NewPCG(1, 2))
	rec.time = epoch
	rec.seqs = make(map[sessionKey]uint64)
	section(t, rec)
	if rec.answerCount < 30 || len(rec.refusals) == 0 {
		t.Fatalf("only %d commands, %d kinds of refusals: too few for the test to mean anything", rec.answerCount, len(rec.refusals))
	}
	switch got := fmt.Sprintf("%x", rec.hash.Sum(nil)[:16]); {
	case releasedHash == "":
		t.Errorf("the hash is %s, and releasedBytes has none: take it from the first release of the level", got)
	case got != releasedHash:
		t.Errorf("the hash is %s, the first release has %s: replicas of the two releases would differ", got, releasedHash)
	}
}

// recording hashes what state machines do with commands from a fixed random source.
type recording struct {
	level       uint32
	hash        hash.Hash
	random      *rand.Rand
	time        int64
	seqs        map[sessionKey]uint64
	sentWrites  []*Write
	answerCount int
	refusals    map[string]bool

	// withTxnFields is true if the hash also covers the fields that only transaction steps set.
	withTxnFields bool
	// numbers holds the numbers of the transaction steps so far.
	numbers []TxnNumber
	// withLaterFields is true if the hash also covers types, and the fields that only programs and backups set.
	withLaterFields bool

	// applied collects what the successful entries had.
	applied kindSet
	// restartsAlways is true if replicas restart after each entry.
	restartsAlways bool
}

// watch makes the recording see each entry that a group applies from now on, and pins the pages of its moves.
func (rec *recording) watch(r *rig) {
	r.hasPinnedPages = true
	r.afterApply = func(t fataler, entries []entry, answers []*Answer, timeBefore int64) {
		// Each batch stores its applied index. If no time has passed, further changes come from the command.
		if len(answers) == 1 && r.changeCount > 1 && r.machine.state.Time == timeBefore {
			rec.applied.noteCommand(entries[0].commands[0], answers[0])
		}
		if rec.restartsAlways {
			sessionLimits := r.machine.Limits
			r.restart(t)
			r.machine.Limits = sessionLimits
		}
	}
}

// raiseLevel gives groups the recording's level.
func (rec *recording) raiseLevel(t *testing.T, rigs ...*rig) {
	for _, r := range rigs {
		rec.watch(r)
		if rec.level > protocol.Level1 {
			r.applyOne(t, rec.time, &RaiseLevel{Level: rec.level})
		}
	}
}

// apply applies one command and records the answer.
func (rec *recording) apply(t *testing.T, r *rig, c Command) *Answer {
	rec.watch(r)
	a := r.applyOne(t, rec.time, c)
	rec.recordAnswer(a)
	return a
}

func (rec *recording) recordAnswer(a *Answer) {
	rec.answerCount++
	if a.Refused != 0 {
		if rec.refusals == nil {
			rec.refusals = make(map[string]bool)
		}
		rec.refusals[a.Message] = true
	}
	fmt.Fprintf(rec.hash, "%d %q %d %v %d %v\n", a.Refused, a.Message, a.MovedTo, a.Compared, a.Outcome, a.Replayed)
	if rec.withTxnFields {
		fmt.Fprintf(rec.hash, "  %d %v %d\n", a.Verdict, a.Locked, a.Moment)
	}
	for _, res := range a.Results {
		fmt.Fprintf(rec.hash, "  %d %v %q %d %d %d %d %q %v\n", res.Status, res.Existed, res.Value, res.Version, res.Number, res.Expires, res.Count, res.Next, res.omitted)
		for _, p := range res.Pairs {
			fmt.Fprintf(rec.hash, "    %q %q %d %d\n", p.Key, p.Value, p.Version, p.Expires)
		}
	}
	if rec.withLaterFields {
		rec.recordLaterFields(a)
	}
}

func (rec *recording) recordLaterFields(a *Answer) {
	fmt.Fprintf(rec.hash, "  %v %v %d %d %d\n", a.MustSplit, a.Restored, a.Round, a.Birth, a.ResultBytes)
	if rec.level >= protocol.Level7 {
		// Earlier releases lack these fields.
		fmt.Fprintf(rec.hash, "  %v %d %v\n", a.ReadOnly, a.Floor, a.Inserted)
	}
	for _, res := range a.Results {
		fmt.Fprintf(rec.hash, "  %d\n", res.Type)
		for _, p := range res.Pairs {
			fmt.Fprintf(rec.hash, "    %d\n", p.Type)
		}
	}
}

// recordStored records every byte that a replica stores.
func (rec *recording) recordStored(t *testing.T, rigs ...*rig) {
	for _, r := range rigs {
		sum, _ := r.contents(t)
		fmt.Fprintf(rec.hash, "stored %s\n", sum)
	}
}

func (rec *recording) pick(n int) int { return rec.random.IntN(n) }

func pickOf[T any](rec *recording, choices ...T) T { return choices[rec.pick(len(choices))] }

func (rec *recording) key() []byte {
	return []byte(pickOf(rec, "a", "ab", "b", "\x00", "\xff", "\xff\xff", "ab\x00"))
}

func (rec *recording) value() []byte {
	return []byte(pickOf(rec, "", "x", "1", "-7", "007", "9223372036854775807", strings.Repeat("large", 60), strings.Repeat("larger", 300)))
}

func (rec *recording) op() Op {
	o := Op{Kind: opKind(1 + rec.pick(int(OpClear))), Key: rec.key()}
	switch o.Kind {
	case OpGet:
		o.NoValue = rec.pick(2) == 0
	case OpPut:
		o.Value = rec.value()
		o.Expected = rec.value()
		o.Condition, o.Version = Condition(rec.pick(5)), uint64(rec.pick(9))
		o.ReturnPrevious = rec.pick(2) == 0
		o.KeepTTL = rec.pick(4) == 0
		if !o.KeepTTL {
			rec.setRandomExpiry(&o)
		}
	case OpDelete:
		o.ReturnPrevious = rec.pick(2) == 0
		o.Version = uint64(max(0, rec.pick(9)-4))
	case OpAppend:
		o.Value = rec.value()
	case OpIncr:
		o.Delta = pickOf[int64](rec, 1, -1, 0, 1<<62, -1<<63)
	case OpExpire:
		rec.setRandomExpiry(&o)
		o.ExpireIf = ExpireIf(max(0, rec.pick(24)-8))
	case OpScan, OpClear:
		o.Key = nil
		o.Span = Span{Start: []byte(pickOf(rec, "", "", "a", "b")), End: []byte(pickOf(rec, "", "", "b", "\xff")), Prefix: []byte(pickOf(rec, "", "a", "ab", "\xff"))}
		if o.Kind == OpScan {
			o.Span.Limit = uint64(rec.pick(4))
			o.Span.KeysOnly = rec.pick(2) == 0
			o.Span.CountOnly = rec.pick(4) == 0
		}
	}
	return o
}

func (rec *recording) setRandomExpiry(o *Op) {
	switch rec.pick(4) {
	case 0:
		o.TTL = 1 + rec.random.Int64N(200)
	case 1:
		o.ExpireAt = rec.time - 50 + rec.random.Int64N(250)
	}
}

func (rec *recording) ops() (ops []Op) {
	for range 1 + rec.pick(3) {
		ops = append(ops, rec.op())
	}
	return ops
}

// write returns a random write to the shard, with or without a number, or repeats an earlier write.
func (rec *recording) write(shard shardmap.ShardID) *Write {
	if len(rec.sentWrites) > 0 && rec.pick(6) == 0 {
		return rec.sentWrites[rec.pick(len(rec.sentWrites))]
	}
	w := &Write{Shard: shard, Ops: rec.ops()}
	if rec.pick(3) == 0 {
		for range 1 + rec.pick(2) {
			w.Compares = append(w.Compares, Compare{Target: CompareTarget(rec.pick(4)), Key: rec.key(), Version: uint64(rec.pick(9)), Value: rec.value()})
		}
		w.Otherwise = rec.ops()
	}
	if rec.pick(4) > 0 {
		key := sessionKey{shard, rec.session()}
		rec.seqs[key] += 1 + uint64(rec.pick(2))
		seq := rec.seqs[key]
		w.Session = Session{ID: key.id, Seq: seq, Lowest: seq - min(seq, uint64(rec.pick(12)))}
		rec.sentWrites = append(rec.sentWrites, w)
	}
	return w
}

// session returns one of three sessions, which are replaced every 20 minutes.
func (rec *recording) session() SessionID {
	period := int64(20 * time.Minute / time.Millisecond)
	return SessionID{Client: uint64(1 + rec.pick(3)), Birth: rec.time - (rec.time-epoch)%period}
}

// advanceTime advances the time: usually by a little, sometimes by enough for sessions to end.
func (rec *recording) advanceTime() {
	switch rec.pick(20) {
	case 0:
		rec.time += int64(rec.pick(30)) * 60_000
	case 1, 2, 3:
		rec.time += int64(rec.pick(300))
	default:
		rec.time += int64(rec.pick(4))
	}
}

func recordWrites(t *testing.T, rec *recording) {
	r := newRig(t)
	rec.apply(t, r, plain(0, put("k", "v"))) // The group has no shards yet.
	rec.apply(t, r, &Birth{Generation: 1, Shards: []shardmap.ShardID{0, 1, 5}})
	rec.apply(t, r, &Birth{Generation: 2, Shards: []shardmap.ShardID{9}})
	rec.raiseLevel(t, r)
	for i := range 3000 {
		rec.advanceTime()
		var commands []Command
		for range 1 + rec.pick(4) {
			shard := pickOf[shardmap.ShardID](rec, 0, 0, 0, 0, 1, 1, 5, 9)
			switch rec.pick(12) {
			case 0:
				commands = append(commands, TimeOnly{})
			case 1:
				commands = append(commands, &Outcome{Shard: shard, ID: rec.session(), Seq: uint64(1 + rec.pick(300)), Lowest: uint64(rec.pick(300))})
			default:
				commands = append(commands, rec.write(shard))
			}
		}
		for _, a := range r.apply(t, newEntry(rec.time, commands...)) {
			rec.recordAnswer(a)
		}
		if i%100 == 0 {
			rec.recordStored(t, r)
			r.restart(t)
		}
	}
	rec.recordStored(t, r)
}

// recordSessions exceeds the limits of sessions and answers.
func recordSessions(t *testing.T, rec *recording) {
	r := newRig(t)
	r.machine.Limits = Limits{Sessions: 20, SessionAgeMin: time.Minute, AnswerBytes: 4000}
	r.assignShards(t, epoch, 2)
	rec.raiseLevel(t, r)
	for i := range 400 {
		rec.time += int64(rec.pick(10_000))
		id := SessionID{Client: uint64(1 + i/3), Birth: rec.time - int64(rec.pick(20_000))}
		shard := shardmap.ShardID(rec.pick(2))
		rec.apply(t, r, numbered(shard, id, 1, 1, put("k", "v")))
		rec.apply(t, r, numbered(shard, id, uint64(2+rec.pick(3)), 1, Op{Kind: OpPut, Key: rec.key(), Value: rec.value(), ReturnPrevious: true}))
		rec.apply(t, r, &Outcome{Shard: shard, ID: id, Seq: uint64(1 + rec.pick(5))})
		rec.apply(t, r, numbered(shard, SessionID{Client: uint64(1 + rec.pick(1+i/3)), Birth: epoch}, 9, 1, incr("n", 1)))
		if i%50 == 0 {
			rec.recordStored(t, r)
		}
	}
	rec.recordStored(t, r)
}

// recordRefusals covers the refusals whose text all replicas record or return.
func recordRefusals(t *testing.T, rec *recording) {
	r := newRig(t)
	id := SessionID{Client: 1, Birth: epoch}
	rec.apply(t, r, &Outcome{ID: id, Seq: 1})
	r.assignShards(t, epoch, 2)
	rec.raiseLevel(t, r)
	largeValue := strings.Repeat("v", limits.ValueBytesMax)
	seq := uint64(0)
	nextWrite := func(ops ...Op) *Write {
		seq++
		return numbered(0, id, seq, 1, ops...)
	}
	for _, key := range []string{"a", "b", "c"} {
		rec.apply(t, r, nextWrite(put(key, largeValue)))
	}
	var gets, appends, clears []Op
	for range 20 {
		gets = append(gets, get("a"), get("b"), get("c"))
		appends = append(appends, appendTo("a", "x"), appendTo("n", "y"), get("n"))
	}
	for range 5000 {
		clears = append(clears, Op{Kind: OpClear, Span: Span{Prefix: []byte("z")}}, get("n"))
	}
	w := nextWrite(get("n"))
	w.Compares = []Compare{{Target: compareExists, Key: []byte("a")}, {Target: compareExists, Key: []byte("b")}, {Target: compareExists, Key: []byte("c")}, {Target: compareExists, Key: []byte("a")}}
	commands := []Command{
		nextWrite(gets...), nextWrite(appends...), nextWrite(clears...), w,
		nextWrite(appendTo("a", "x")), nextWrite(incr("a", 1)), nextWrite(put("n", "9223372036854775807")), nextWrite(incr("n", 1)),
		nextWrite(Op{Kind: OpPut, Key: []byte("a"), Value: []byte("x"), Condition: putIfVersion, Version: 99}),
		numbered(0, id, 100, 101, put("k", "v")), numbered(1, id, 50, 3, get("k")), numbered(1, id, 2, 1, get("k")),
		numbered(0, SessionID{Client: 2, Birth: epoch + 61_001}, 1, 1, get("k")), numbered(0, SessionID{Client: 2, Birth: epoch - 3_600_000}, 1, 1, get("k")),
		&Outcome{ID: id, Seq: 500}, numbered(0, id, 500, 1, put("k", "v")), &Outcome{ID: id, Seq: 500}, &Outcome{ID: id, Seq: 1},
		&Outcome{ID: SessionID{Client: 2, Birth: epoch - 3_600_000}, Seq: 1}, plain(7, get("k")), plain(0, gets...),
	}
	// The second round replays the recorded answers.
	for range 2 {
		for _, c := range commands {
			rec.apply(t, r, c)
		}
	}
	seq = 1000 // Lower numbers are already acknowledged.
	// Together, these commands read more than one entry may.
	var oneEntry []Command
	for range 20 {
		oneEntry = append(oneEntry, nextWrite(get("a")), &Outcome{ID: id, Seq: 1})
	}
	for _, a := range r.apply(t, newEntry(rec.time, oneEntry...)) {
		rec.recordAnswer(a)
	}
	rec.recordStored(t, r)
}

// recordMoves moves a shard back and forth while it is written. Some moves are cancelled,
// repeated or refused, and late entries arrive.
func recordMoves(t *testing.T, rec *recording) {
	owner, nonOwner := newRig(t), newRig(t)
	owner.assignShards(t, epoch, 2)
	nonOwner.applyOne(t, epoch, &Birth{Generation: 1})
	rec.raiseLevel(t, owner, nonOwner)
	id, generation := MigrationID(0), uint64(1)
	write := func(r *rig) {
		rec.advanceTime()
		rec.apply(t, r, rec.write(movedShard))
	}
	applyLateEntries := func(x *migration) {
		for _, r := range []*rig{x.source, x.target} {
			for kind := MoveBeginExport; kind < MoveSettle; kind++ {
				if kind == MoveChunk || kind == MoveChanges || rec.pick(3) > 0 {
					continue
				}
				rec.recordAnswer(x.applyStep(r, t, kind, func(c *MoveEntry) {
					c.ID -= MigrationID(min(uint64(c.ID), uint64(1+rec.pick(2))))
					c.Attempt += uint64(rec.pick(2))
				}))
			}
		}
	}
	for range 12 {
		for range 40 {
			write(owner)
		}
		id++
		x := &migration{source: owner, target: nonOwner, stamp: rec.time, MoveEntry: MoveEntry{Shard: movedShard, ID: id, Generation: generation, Attempt: 1, Peer: otherGroup}}
		applyLateEntries(x)
		x.mustApplyStep(nonOwner, t, MoveBeginImport, nil)
		x.mustApplyStep(owner, t, MoveBeginExport, nil)
		for range 12 {
			write(owner)
			x.stamp = rec.time
			x.copyPage(t, 1+rec.pick(400))
		}
		applyLateEntries(x)
		rec.recordStored(t, owner, nonOwner)
		switch id % 4 {
		case 0:
			// Cancel the move.
			x.mustApplyStep(nonOwner, t, MoveCancelImport, nil)
			x.mustApplyStep(owner, t, MoveCancelExport, nil)
			x.mustApplyStep(nonOwner, t, MoveDropImport, nil)
			continue
		case 1:
			// Restart the copy.
			x.Attempt++
			x.mustApplyStep(nonOwner, t, MoveBeginImport, nil)
		case 2:
			// The target refuses the shard.
			x.mustApplyStep(owner, t, MoveHandOff, nil)
			x.mustApplyStep(nonOwner, t, MoveRefuse, nil)
			x.mustApplyStep(owner, t, MoveTakeBack, nil)
			x.mustApplyStep(nonOwner, t, MoveDropImport, nil)
			generation += 2
			rec.recordStored(t, owner, nonOwner)
			continue
		}
		for !x.copyPage(t, 1000) {
		}
		x.handOver(t, 1000)
		generation++
		owner, nonOwner = nonOwner, owner
		for range 20 {
			write(owner)
		}
		x.stamp = rec.time
		rec.recordAnswer(x.applyStep(x.target, t, MoveCompared, func(c *MoveEntry) { c.To = []byte("ka") }))
		applyLateEntries(x)
		rec.recordStored(t, owner, nonOwner)
		x.finish(t)
		applyLateEntries(x)
		rec.recordStored(t, owner, nonOwner)
	}
}

// recordSettled applies MoveSettle in each stage of a move.
func recordSettled(t *testing.T, rec *recording) {
	// stage is how many of the five steps below the move has taken.
	for stage := range 6 {
		for _, c := range []MoveEntry{{Peer: rigGroup, Generation: 5}, {Peer: otherGroup, Generation: 5}, {Peer: rigGroup, Generation: 1}, {Peer: rigGroup, Generation: 7, Done: true}} {
			x := startMove(t, epoch, plain(movedShard, put("k", "v")), numbered(movedShard, SessionID{Client: 1, Birth: epoch}, 1, 1, incr("n", 1)))
			rec.raiseLevel(t, x.source, x.target)
			if stage > 0 {
				x.copyPage(t, 1000)
			}
			if stage > 1 {
				x.handOver(t, 1000)
			}
			if stage > 2 {
				x.mustApplyStep(x.target, t, MoveVerified, nil)
			}
			if stage > 3 {
				x.mustApplyStep(x.source, t, MoveDeleteCopy, nil)
			}
			if stage > 4 {
				x.mustApplyStep(x.target, t, MoveDone, nil)
			}
			c.Kind = MoveSettle
			c.Shard = movedShard
			c.ID = 50
			for _, r := range []*rig{x.source, x.target} {
				rec.apply(t, r, &c)
				rec.apply(t, r, plain(movedShard, incr("n", 1)))
				rec.recordStored(t, r)
			}
		}
	}
}

// recordClocks changes a group's clock while clients write, and ends sessions.
func recordClocks(t *testing.T, rec *recording) {
	r := newRig(t)
	r.assignShards(t, epoch, 2)
	for i := range 2000 {
		// Raise the level late, so that some keys and sessions date from level 1.
		if i == 100 {
			rec.raiseLevel(t, r)
		}
		rec.advanceTime()
		shard := shardmap.ShardID(rec.pick(2))
		switch rec.pick(40) {
		case 0:
			rec.time += int64(rec.pick(200)-100) * 60_000
		case 1:
			rec.apply(t, r, &EndSessions{Cutoff: rec.time + int64(rec.pick(100)-50)*60_000})
		case 2:
			rec.apply(t, r, numbered(shard, SessionID{Client: uint64(i), Birth: rec.time + int64(rec.pick(60)-30)*3_600_000}, 1, 1, incr("n", 1)))
		default:
			rec.apply(t, r, rec.write(shard))
		}
		if i%100 == 0 {
			rec.recordStored(t, r)
			r.restart(t)
		}
	}
	rec.recordStored(t, r)
}

// recordTxns applies steps of transactions on two shards, in any order and repeated, between ordinary
// writes.
func recordTxns(t *testing.T, rec *recording) {
	r := newRig(t)
	r.assignShards(t, epoch, 2)
	rec.raiseLevel(t, r)
	rec.withTxnFields = true
	recentNumber := func() TxnNumber {
		if len(rec.numbers) == 0 {
			return TxnNumber{ID: rec.session(), Seq: 1}
		}
		return rec.numbers[len(rec.numbers)-1-rec.pick(min(len(rec.numbers), 8))]
	}
	var steps []Command
	for i := range 3000 {
		rec.advanceTime()
		if rec.pick(3) == 0 {
			rec.apply(t, r, rec.write(shardmap.ShardID(rec.pick(2))))
			continue
		}
		var c Command
		verdict, moment := Verdict(1+rec.pick(3)), rec.time+int64(rec.pick(10))
		switch choice := rec.pick(9); {
		case choice == 0 && len(steps) > 0:
			c = steps[rec.pick(len(steps))]
		case choice <= 2:
			c = &Resolve{Number: recentNumber(), Verdict: verdict, Moment: moment}
		case choice == 3:
			c = &AskVerdict{Home: recentNumber(), Moment: moment}
		case choice == 4:
			c = &Forget{Homes: []TxnNumber{recentNumber()}}
		default:
			parts := rec.parts()
			lastShard := parts[len(parts)-1].Shard
			key := sessionKey{lastShard, rec.session()}
			rec.seqs[key]++
			stepSession := Session{ID: key.id, Seq: rec.seqs[key], Lowest: rec.seqs[key] - min(rec.seqs[key], uint64(rec.pick(12)))}
			c = &Prepare{Shard: lastShard, Session: stepSession, Home: recentNumber(), Moment: moment, Parts: parts}
			if choice == 5 {
				c = &Decide{Shard: lastShard, Session: stepSession, Moment: moment, Verdict: verdict, Participants: []TxnNumber{recentNumber()}[:rec.pick(2)], Parts: parts}
			}
			rec.numbers = append(rec.numbers, TxnNumber{Shard: lastShard, ID: stepSession.ID, Seq: stepSession.Seq})
		}
		steps = append(steps, c)
		rec.apply(t, r, c)
		if i%100 == 0 {
			rec.recordStored(t, r)
			r.restart(t)
		}
	}
	rec.recordStored(t, r)
}

// parts returns the parts of a random transaction on one or two shards.
func (rec *recording) parts() (parts []TxnPart) {
	shards := [][]shardmap.ShardID{{0}, {1}, {0, 1}}[rec.pick(3)]
	for _, shard := range shards {
		p := TxnPart{Shard: shard}
		for len(p.Ops) < 1+rec.pick(3) {
			if o := rec.op(); o.Kind != OpScan && o.Kind != OpClear {
				p.Ops = append(p.Ops, o)
			}
		}
		if rec.pick(3) == 0 {
			p.Compares = []Compare{{Target: CompareTarget(rec.pick(4)), Key: rec.key(), Version: uint64(rec.pick(9)), Value: rec.value()}}
		}
		parts = append(parts, p)
	}
	return parts
}

// TestDigestTextAsReleased checks that digests are formatted as in the first release, because they appear in the answer
// to Activate.
func TestDigestTextAsReleased(t *testing.T) {
	type sum struct{ high, low, count, bytes uint64 }
	releasedDigest := struct{ keys, answers sum }{sum{1, 2, 3, 4}, sum{5, 6, 7, 8}}
	currentDigest := CopyDigest{Keys: Sum{1, 2, 3, 4}, Answers: Sum{5, 6, 7, 8}}
	if want := fmt.Sprintf("%+v", releasedDigest); currentDigest.String() != want {
		t.Errorf("the digest is printed as %v, the first release has %s", currentDigest, want)
	}
}
