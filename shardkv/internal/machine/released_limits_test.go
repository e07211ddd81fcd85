package machine

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// releasedLimits has the limits and costs that decide what an entry does, each with its released value. Most are too
// large for a history to reach.
var releasedLimits = map[string]struct{ got, released int64 }{
	"limits.CommandBytesMax":     {limits.CommandBytesMax, 272 << 20},
	"limits.EntryProgramsMax":    {limits.EntryProgramsMax, 256},
	"limits.EntryResultBytesMax": {limits.EntryResultBytesMax, 11 << 20},
	"limits.EntryWorkBytesMax":   {limits.EntryWorkBytesMax, 64 << 20},
	"limits.KeyBytesMax":         {limits.KeyBytesMax, 65_535},
	"limits.RequestWorkBytesMax": {limits.RequestWorkBytesMax, 256 << 20},
	"limits.StringBytesMax":      {limits.StringBytesMax, 64 << 20},
	"limits.ValueBytesMax":       {limits.ValueBytesMax, 4 << 20},

	"appendWorkBytes":      {appendWorkBytes, 16 << 10},
	"clearWorkBytes":       {clearWorkBytes, 64 << 10},
	"clearedKeyCost":       {clearedKeyCost, 256},
	"intBytes":             {intBytes, 20},
	"forecastBytesMax":     {forecastBytesMax, 64 << 10},
	"forecastReadBytesMax": {forecastReadBytesMax, 1 << 20},
	"frameAnswerBytesMax":  {frameAnswerBytesMax, 256 << 10},
	"frameOpsMax":          {frameOpsMax, 16},
	"frameValueBytesMax":   {frameValueBytesMax, 16 << 10},
	"frameWorkBytesMax":    {frameWorkBytesMax, 8 << 20},

	"countKeysMax":     {countKeysMax, 50_000},
	"pageBytesMax":     {pageBytesMax, 4<<20 + 65_535 + 640_000},
	"pageReadBytesMax": {pageReadBytesMax, 32 << 20},
	"scanBytesMax":     {scanBytesMax, 1 << 20},
	"scanKeysDefault":  {scanKeysDefault, 1000},
	"scanKeysMax":      {scanKeysMax, 10_000},

	"cleanupPagesMax":      {cleanupPagesMax, 64},
	"expiredPerIdleEntry":  {expiredPerIdleEntry, 64},
	"expiredPerWriteEntry": {expiredPerWriteEntry, 32},
	"expiryStep":           {expiryStep, 100},
	"handOffExpiredMax":    {handOffExpiredMax, 4096},
	"sweepRetryMs":         {sweepRetryMs, 1000},
	"writeBytesMin":        {writeBytesMin, 24},

	"answersBytesMax":     {answersBytesMax, 1 << 30},
	"answersMax":          {answersMax, 1 << 20},
	"compactedAnswersMax": {compactedAnswersMax, 4096},
	"leftoverBytesMax":    {leftoverBytesMax, 256},
	"recordedValueMax":    {recordedValueMax, 1024},
	"sessionAnswersMax":   {sessionAnswersMax, 16_384},
	"sessionBytesMax":     {sessionBytesMax, 64 << 20},
	"sessionEndsAtOnce":   {sessionEndsAtOnce, 256},
	"sessionsMax":         {sessionsMax, 1 << 18},

	"decisionBytesMax": {decisionBytesMax, 4 << 20},
	"decisionsMax":     {decisionsMax, 65_536},
	"intentBytesMax":   {intentBytesMax, 64 << 20},
	"intentsMax":       {intentsMax, 16_384},

	"clearedKeysMax":      {clearedKeysMax, 10_000},
	"endedExportsMax":     {endedExportsMax, 3},
	"holdRoundsBehind":    {holdRoundsBehind, 1 << 20},
	"importedAnswersMax":  {importedAnswersMax, 3 * 16_384},
	"roundsPerGrant":      {roundsPerGrant, 1 << 36},
	"writesPerGeneration": {writesPerGeneration, 1 << 32},

	"birthAheadMax":         {int64(birthAheadMax), int64(24 * time.Hour)},
	"birthAheadMaxAtLevel1": {int64(birthAheadMaxAtLevel1), int64(time.Minute)},
	"endedExportsGapMax":    {int64(endedExportsGapMax), int64(time.Hour)},
	"piecesTimeout":         {int64(piecesTimeout), int64(time.Minute)},
	"sessionAgeMin":         {int64(sessionAgeMin), int64(5 * time.Minute)},
	"sessionLifetime":       {int64(sessionLifetime), int64(time.Hour)},
	"stageLifetime":         {int64(stageLifetime), int64(5 * time.Minute)},
	"stepBackMin":           {int64(stepBackMin), int64(time.Second)},
}

// freeLimits lists the limits that applying an entry uses only for memory or speed.
var freeLimits = []string{
	"answerHeadMax", "dueKeysMax", "frequentExpiriesMin", "historyBytesMax", "historyBytesMin", "historyOverdraftSizeMax",
	"historyValueMax", "itemBytesMin", "pointDeletesMax", "scratchBytesMax", "scratchOpsMax",
}

func TestReleasedLimits(t *testing.T) {
	for name, limit := range releasedLimits {
		if limit.got != limit.released {
			t.Errorf("%s is %d, and was released as %d: a new value needs a feature level", name, limit.got, limit.released)
		}
	}
	if got := (Limits{}).WatermarksMax(); got != 1<<14 {
		t.Errorf("a group has up to %d watermarks, and was released with %d", got, 1<<14)
	}
	if !keyname.CanHavePages(make([]byte, 31_999)) || keyname.CanHavePages(make([]byte, 32_000)) {
		t.Error("the longest key with pages was released with 31,999 bytes")
	}
}
