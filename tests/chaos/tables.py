"""Print results as a Markdown table."""


def print_table(rows):
    widths = {title: max(len(title), *(len(row[title]) for row in rows)) for title in rows[0]}
    rule = ["-" * width for width in widths.values()]
    print()
    for cells in [[*widths], rule, *(row.values() for row in rows)]:
        print("|", " | ".join(map(str.ljust, cells, widths.values())), "|")
