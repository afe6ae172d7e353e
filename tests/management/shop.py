"""A small project in a temporary folder, whose commands run as they do from a shell."""

from tests import launcher


class Project:
    """Has one app, "shop". The keyword arguments are settings."""

    def __init__(self, folder, modules, **settings):
        self.folder = folder
        settings = {"SECRET_KEY": "x", "INSTALLED_APPS": ["vtrr_django", "shop"], **settings}
        source = "".join(f"{name} = {value!r}\n" for name, value in settings.items())
        (folder / "shop").mkdir(exist_ok=True)
        for name, text in {"__init__": "", "settings": source, **modules}.items():
            (folder / "shop" / f"{name}.py").write_text(text)

    def start(self, *arguments):
        env = {"DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONPATH": self.folder}
        return launcher.start("-m", "django", *arguments, env=env, cwd=self.folder)

    def manage(self, *arguments, status=0):
        with self.start(*arguments) as process:
            ended = process.end()
        assert ended.status == status, ended.err
        return ended.out + ended.err
