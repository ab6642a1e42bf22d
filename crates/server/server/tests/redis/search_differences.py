"""The differences that compare_search.py accepts, each with its reason. docs/search.md lists them for users.

The peer has the modules of Redis Stack 7.4. Where Redis 8 differs from them, this server follows Redis 8. If both answer, the
rules see a shortened request, so each of its parts is needed for the difference.
"""

import re

STEMMED = r"(run|appl|Appl|cit|\$word)"

# Requests that Redis rejects but Aryavarth accepts, as (Redis error, request pattern, reason).
REFUSED = [
    ("Syntax error", r"^1 .*\}[ ,.]*\|", "in dialect 1, Redis reads `|` after `}` as one more tag"),
    ("Syntax error", r'^1 .*("the|the")', "in dialect 1, Redis refuses a stop word in a phrase"),
    ("Syntax error", r"^[234] .*(title|body):-*(\(.*)?(@|ismissing)", "Redis refuses a field within a field"),
    ("Syntax error", r"^[234] .*\|.*\|.*(@|ismissing)", "Redis refuses a field after a union of words"),
    ("No such parameter", r"[=<>]\$number[^ ]", "Redis takes the sign after a compared parameter for a part of its name"),
    ("not loaded nor in pipeline", "APPLY|FILTER", "an expression loads the fields of the schema here"),
    ("Syntax error.* near >\\[", "KNN", "Redis demands brackets around the filter of KNN"),
    (r"Invalid type \(9\)", "^[34]", "from dialect 3 on, Redis mishandles texts of JSON in expressions"),
    ("Multiple SORTBY", "SORTBY.*SORTBY", "rows may be sorted twice here"),
]


def anything(_):
    return True


def has(pattern):
    return lambda case: re.search(pattern, " ".join(map(str, case.definition)))


def finds_fewer(case):
    return case.theirs.total < case.ours.total


def matches_more(case):
    """Whether a part of the query may match more in Redis. A negation or KNN hides the direction."""
    return case.theirs.total > case.ours.total or re.search("-|KNN", "".join(case.request.query))


def differs_by_one(case):
    return abs(case.ours.total - case.theirs.total) == 1


def equal_without(pattern):
    def rows(answer):
        return sorted(re.sub(pattern, "", repr(row)) for row in answer.rows)

    return lambda case: rows(case.ours) == rows(case.theirs)


PROXIMITY = r"SLOP|INORDER|\$slop|\$inorder"
WITH_STEMS = r".* #(?!.*VERBATIM)"

# Requests that both servers answer differently, as (request pattern, condition on the index or replies, reason).
ANSWERED = [
    # Changed in Redis 8.
    (rf"(?<!\\)-.*{STEMMED}{WITH_STEMS}", anything, "Redis 7.4 does not stem negated words"),
    (rf"{STEMMED}.*KNN{WITH_STEMS}", anything, "Redis 7.4 does not stem the filter of KNN"),
    (rf"@body:.*{STEMMED}{WITH_STEMS}", has("NOSTEM"), "Redis 7.4 stems a word for a field with NOSTEM"),
    ("(SUM|MIN|MAX|QUANTILE) . @size", equal_without("'(nan|-?inf|0)'"), "Redis 7.4 reduces no values to 0"),
    (r"(SUM|MIN|MAX|AVG|QUANTILE) . @size [^@]*AS (\w) .*(@\2\b|(TOLIST|SAMPLE) . @size)", anything, "Redis 7.4 reduces no values to 0"),
    ("AVG 1 @size", equal_without(r"\('[a-d]', '[^']*'\)"), "Redis 7.4 counts missing values in an average"),
    # Redis loses results, or has wrong ones.
    (r"^1 .*\}[ ,.]*\|", anything, "in dialect 1, Redis reads `|` after `}` as one more tag"),
    (r"\{([^}]*\| ?)?\*[^}]*\|", anything, "Redis misreads the tags that follow a suffix"),
    (r'^[234] .*"(the \S*|\S* the|the|[^"]*wi\\-fi[^"]*)"', anything, "Redis finds no phrase with a stop word or a backslash"),
    (r"^[234] .*(\| ?[-~]?the\b|the ?\|)", anything, "Redis loses parts of a union with a stop word"),
    (r"%(run|runs|red|apple|apples|Apply|city|cities)%|\*(n|un|run|s|citi)\b.* #", matches_more, "patterns of Redis also match stems"),
    (r'"(\S+) \1"', matches_more, "Redis finds a repeated word at one position"),
    (rf"(?=.*({PROXIMITY}))(.*({STEMMED}{WITH_STEMS}|\w\*|\*\w|%|\|)|.*\b(\w+) \5\b|.*running.*\$word)", anything, "Redis confuses the positions of several forms of a word"),
    (r"(?=.*(SLOP|INORDER)).*([-~{\[<=>]|missing|FILTER|INKEYS)", anything, "Redis demands positions of conditions that have none"),
    (r"\$(slop|inorder)[^}]*\}\)* [^#]", finds_fewer, "Redis extends `$slop` and `$inorder` to the next part"),
    (r"-\(*@v:|-.*@(title|body):|@(title|body):.*-|--.* #", differs_by_one, "a negation of Redis can be wrong for one document"),
    (r"\bthe\W*=>\[KNN", matches_more, "Redis drops a filter of KNN that has only stop words"),
    (r"SORTBY (\d .*@)?tags", has("JSON.*INDEXEMPTY( WITHSUFFIXTRIE)? SORTABLE"), "Redis sorts single and several values of JSON apart"),
    (r"APPLY @\w+ AS (\w) .*BY .*@\1\b", anything, "Redis does not sort by a copy of a property"),
    (r"^[34] .*FILTER.*[<=>] @(title|brand)", has("JSON"), "from dialect 3 on, Redis mishandles texts of JSON in expressions"),
    (r"LOAD \*.*(BY|FILTER).*@(id|price|size)", has("HASH"), "after LOAD *, Redis compares numbers as texts"),
    (r"(?=.*(FILTER|BY)).*(log2?|sqrt)\(", anything, "in Redis, NaN equals each number"),
    (r"substr\(.*, -2, ", anything, "substr of Redis gives nothing from before the start"),
    ("upper", equal_without("[éÉ]"), "upper of Redis 7.4 knows only ASCII"),
    ("GROUPBY.*GROUPBY", equal_without("(, )?None"), "in Redis, the null of a group counts as a value"),
    ("GROUPBY . [^R]*@(body|tags|size).*(DISTINCT 1 |VALUE 4 |exists\\()@(body|tags|size)", anything, "in Redis, the null of a group counts as a value"),
    ("SORTBY.*FILTER.*LIMIT|LIMIT.*FILTER.*SORTBY", anything, "Redis joins SORTBY and LIMIT across a filter"),
    (r"SORTBY \d( @\w+| ASC| DESC)+($| [GFAW](?!SC))", lambda case: case.theirs.rows == case.ours.rows[:10], "Redis keeps 10 rows of a sort without MAX"),
    (r"(?<!LIMIT \d \d )(?<!LIMIT \d \d\d )SORTBY \d( @\w+| ASC| DESC)+( APPLY.*)? (GROUPBY|FILTER)", anything, "Redis keeps 10 rows of a sort without MAX"),
    # Either answer is right.
    ("WITHSORTKEYS", equal_without("'[#$]"), "Redis marks the sort key of a number as a text unless it is SORTABLE"),
    ("^[34] .*GROUPBY.*@tags", equal_without(r'(,"[^"]*")*"?\]|\["|"'), "a group shows the array of any of its rows"),
    ("LIMIT.*WITHCURSOR", lambda case: case.ours.rows == case.theirs.rows, "after LIMIT, a cursor of Redis may have one more page"),
]


def text_of(request):
    """`dialect query # options`"""
    return " ".join(map(str, [request.dialect, "".join(request.query), "#", *sum(request.options, [])]))


def reason(case):
    """Returns the known reason why the replies differ, or `None` if the difference is unexpected."""
    text, ours, theirs = text_of(case.request), case.ours, case.theirs
    if ours.error:
        if "INDEXEMPTY" in ours.error and re.search(r'@tags.*@brand:\{[^}]*""', text):
            return "Redis checks INDEXEMPTY only for the first field"
        return "in dialect 1, Redis accepts a surplus `}`" if re.search(r"^1 .*\} ?\}", text) else None
    if theirs.error:
        return next((why for error, request, why in REFUSED if re.search(error, theirs.error) and re.search(request, text)), None)
    return next((why for request, holds, why in ANSWERED if re.search(request, text) and holds(case)), None)
