// The pure functions of forms.js, in each of their cases. tests/acceptance/browser/visits has the rest of the script.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import { runInNewContext } from "node:vm";

const SCRIPT = new URL("../../django_idempotency/static/django_idempotency/forms.js", import.meta.url);

/** Runs the served file with the few names that it needs to start. */
function loadRule() {
  const window = { addEventListener() {} };
  const names = { window, performance, history: {}, XMLHttpRequest: class {}, HTMLFormElement: class {} };
  runInNewContext(readFileSync(SCRIPT, "utf8"), names);
  return window[Symbol.for("django_idempotency")];
}

const { isNewSubmission, findState, isAnswer } = loadRule();

describe("a form gets a new key", () => {
  const STATES = ["unanswered", "reset", "answered", "revisited"];
  const ENTRIES = {
    unchanged: { isChanged: false, isRetyped: false },
    restored: { isChanged: false, isRetyped: true },
    retyped: { isChanged: true, isRetyped: true },
    different: { isChanged: true, isRetyped: false },
  };
  const PRESSES = {
    "the same button": { isOtherButton: false, isRepeat: false },
    "another button": { isOtherButton: true, isRepeat: false },
    "a repeat": { isOtherButton: false, isRepeat: true },
    "a repeat by another button": { isOtherButton: true, isRepeat: true },
  };

  // Each row ends with the states in which the key is new.
  const CASES = [
    ["unchanged", "the same button", []],
    ["restored", "the same button", []],
    ["retyped", "the same button", ["answered"]],
    ["different", "the same button", ["reset", "answered", "revisited"]],
    ...["another button", "a repeat", "a repeat by another button"].flatMap((press) => [
      ["unchanged", press, ["answered", "revisited"]],
      ["restored", press, ["answered", "revisited"]],
      ["retyped", press, ["answered", "revisited"]],
      ["different", press, ["reset", "answered", "revisited"]],
    ]),
  ];

  for (const [entry, press, expected] of CASES) {
    test(`${entry}, with ${press}: ${expected.join(", ") || "never"}`, () => {
      const facts = { ...ENTRIES[entry], ...PRESSES[press] };
      const found = STATES.filter((state) => isNewSubmission(state, facts));
      assert.deepEqual(found, expected);
    });
  }
});

describe("the state of a submission", () => {
  const ANSWERED = { answeredAt: 0, pending: 0, lost: new Set() };
  const OPEN = {
    "no answer has come": { answeredAt: undefined },
    "the browser is sending it again": { awaitsPage: true },
    "a script is sending it again": { pending: 1 },
    "another answer was lost": { lost: new Set(["/order/"]) },
  };

  for (const [reason, open] of Object.entries(OPEN)) {
    test(`is open if ${reason}, even after Back`, () => {
      for (const wasLeft of [false, true]) {
        assert.equal(findState({ ...ANSWERED, ...open, wasLeft }), "unanswered");
        assert.equal(findState({ ...ANSWERED, ...open, wasLeft, wasReset: true }), "reset");
      }
    });
  }

  test("no longer depends on a reset once the answer has come", () => {
    for (const wasReset of [false, true]) {
      assert.equal(findState({ ...ANSWERED, wasReset }), "answered");
      assert.equal(findState({ ...ANSWERED, wasReset, wasLeft: true }), "revisited");
    }
  });
});

describe("an outcome is an answer", () => {
  const CASES = [
    [{ status: 200 }, { first: true, retry: true }],
    [{ status: 302 }, { first: true, retry: true }],
    [{ status: 400 }, { first: true, retry: false }],
    [{ status: 422 }, { first: true, retry: false }],
    [{ status: 409 }, { first: true, retry: false }],
    [
      { status: 404, isReplay: true },
      { first: true, retry: true },
    ],
    [
      { status: 429, asksForRetry: true },
      { first: true, retry: false },
    ],
    [
      { status: 409, asksForRetry: true },
      { first: false, retry: false },
    ],
    [{ status: 0 }, { first: false, retry: false }],
    [{ status: 500 }, { first: false, retry: false }],
    [{ status: 504 }, { first: false, retry: false }],
  ];

  for (const [outcome, expected] of CASES) {
    test(`${JSON.stringify(outcome)}: ${JSON.stringify(expected)}`, () => {
      assert.deepEqual({ first: isAnswer(outcome, false), retry: isAnswer(outcome, true) }, expected);
    });
  }
});
