// Reads the source of a function: the variables that it names, declares and assigns. It does no I/O.
//
// Node.js exposes no parser, so these are estimates. In doubt, a word counts as a variable that the function uses.

const NAME = String.raw`[\p{ID_Start}$_][\p{ID_Continue}$]*`;
const STRING = /"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'/.source;
const COMMENT = /\/\/.*|\/\*[^]*?\*\//.source;
const PATTERN = /(?<=(?:[(,=:[!&|?;{>]|\breturn)\s*)\/(?:[^/\\[\n]|\\.|\[(?:[^\]\\\n]|\\.)*\])+\//.source;
const PROPERTY = String.raw`(?<!\.)\.#?${NAME}|(?<=[{,]\s*)${NAME}(?=\s*:)`;
/** Matches the next name, brace or backtick, or what may contain such characters without being code. */
const TOKEN = new RegExp(`${STRING}|${COMMENT}|${PATTERN}|${PROPERTY}|(?<name>${NAME})|[{}\`]`, "gu");
/** Matches the text of a template up to its end or its next expression. */
const TEMPLATE_TEXT = /(?:[^`\\$]|\\[^]|\$(?!\{))*(?<end>`|\$\{)/y;
const ASSIGNMENT = String.raw`\s*(?:(?:[-+*/%|&^?]|\*\*|\|\||&&|\?\?)?=(?![=>])|\+\+|--)`;
const ASSIGNS_FIELD = new RegExp(String.raw`this\.#?[\w$]+${ASSIGNMENT}|(?:\+\+|--)this\.`);
const TAKES_FROM_THIS = /\bthis(?:\??\.#?[\w$]+)+(?:\.(?:shift|pop|splice|next)\(|(?:\+\+|--)\s*[\])])/;

export function sourceOf(fn: object): string {
  return Function.prototype.toString.call(fn);
}

export function namesIn(source: string): string[] {
  const names = new Set<string>();
  /** For each open brace, whether it begins an expression in a template. */
  const braces: boolean[] = [];
  TOKEN.lastIndex = 0;
  for (let token = TOKEN.exec(source); token; token = TOKEN.exec(source)) {
    if (token.groups?.name) names.add(token.groups.name);
    if (token[0] === "{") braces.push(false);
    if (token[0] !== "`" && !(token[0] === "}" && braces.pop())) continue;
    TEMPLATE_TEXT.lastIndex = TOKEN.lastIndex;
    const end = TEMPLATE_TEXT.exec(source)?.groups?.end;
    if (!end) return allWordsIn(source);
    if (end !== "`") braces.push(true);
    TOKEN.lastIndex = TEMPLATE_TEXT.lastIndex;
  }
  return braces.length ? allWordsIn(source) : [...names];
}

function allWordsIn(source: string): string[] {
  return [...new Set(source.match(new RegExp(NAME, "gu")))];
}

/** Returns whether a function assigns to a variable or to a field of it, or has one of its own with that name. */
export function assignsOrDeclares(source: string, name: string): boolean {
  const variable = String.raw`(?<![\w$.])${name.replaceAll("$", "\\$")}(?![\w$])`;
  const forms = [
    String.raw`${variable}(?:\.[\w$]+\s*(?:\+\+|--|\+=)|${ASSIGNMENT}|\s*=>)|(?:\+\+|--)${variable}`,
    String.raw`\b(?:const|let|var)\s*(?:[{[][^=;]{0,999})?${variable}`,
    String.raw`${variable}[^()]{0,999}\)\s*=>|\bcatch\s*\(\s*${variable}`,
  ];
  return new RegExp(forms.join("|")).test(source);
}

export function assignsField(source: string): boolean {
  return ASSIGNS_FIELD.test(source);
}

/** Returns whether a function takes an item from a field of `this`, or advances an index there. */
export function takesFromThis(source: string): boolean {
  return TAKES_FROM_THIS.test(source);
}

export function isArrow(source: string): boolean {
  return /^(?:async\b\s*)?(?:\(|[\w$]+\s*=>)/.test(source);
}
